package records

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// This file recognizes the exports of other stores, which look like records but would be stored undecoded.

// ErrOtherStore ends a file that is the export of another store. The error that wraps it has a jq filter for the file.
var ErrOtherStore = errors.New("pipe the file, unzipped and in UTF-8, through this filter into 'kvctl import'")

// An otherStore describes how to convert the export of another store.
type otherStore struct {
	name string
	// problem says why the export cannot be imported, and remark what the user must know about the filter.
	problem, remark string
	filter          string
}

// eachObject begins a filter that accepts an array of objects as well as a sequence of them.
const eachObject = `[.] | flatten[] | `

var (
	consul = &otherStore{
		name:    "Consul",
		problem: "values are in base64",
		remark:  `if the values are plain text, remove the field "flags" instead`,
		filter:  eachObject + `{key: (.key // .Key), value: {base64: (.value // .Value // "")}}`,
	}
	etcd = &otherStore{
		name:    "etcd",
		problem: "keys and values are in base64",
		remark:  "keys with a lease are then refused, because the export lacks their expiry",
		filter: eachObject + `if .header then .kvs[]? else . end | {key: {base64: .key}, value: {base64: (.value // "")}, ` +
			`expires: (if .lease then "an etcd lease" else null end)}`,
	}
	cloudflare = &otherStore{
		name:    "Cloudflare Workers KV",
		problem: "values may be in base64",
		remark:  "metadata is left out",
		filter: eachObject + `{key, value: (if .base64 then {base64: .value} else .value end)} + ` +
			`if .expiration_ttl then {ttl: .expiration_ttl} else {expires: .expiration} end`,
	}
	dynamoDB = &otherStore{
		name:    "DynamoDB",
		problem: "attributes are wrapped in their types",
		remark: "replace id, body and ttl with your attributes, and add any sort key to the key; " +
			"values other than strings, numbers and bytes stay in DynamoDB's JSON",
		filter: `def plain: .S // .N // if .B then {base64: .B} else . end; ` + eachObject + `(.Items // [.Item // .])[] | ` +
			`{key: (.id | plain), value: (.body | plain), expires: (.ttl | .N)} | del(.[] | nulls)`,
	}
)

func (s *otherStore) newError(line int) error {
	return fmt.Errorf("stopped at line %d, because this is an export of %s, whose %s; %w (%s):\njq -c '%s'",
		line, s.name, s.problem, ErrOtherStore, s.remark, s.filter)
}

// responseStart matches the start of an object, including the counts and flags that may precede its data.
const responseStart = `^\{\s*("\w+"\s*:\s*"?\w+"?\s*,\s*)*?`

var (
	etcdResponse = regexp.MustCompile(responseStart + `("header"\s*:\s*\{[^{}]*"cluster_id"|"kvs"\s*:\s*\[\s*\{[^{}]*"mod_revision")`)
	// dynamoDBItem matches an item by its first attribute, whether it is bare, in an export or in the result of a scan.
	dynamoDBItem = regexp.MustCompile(`(` + responseStart + `"Items?"\s*:\s*\[?\s*|^)` +
		`\{\s*"[^"]+"\s*:\s*\{\s*"(S|N|B|BOOL|NULL|M|L|SS|NS|BS)"\s*:`)
)

// storeOfUnusableObject returns the store that wrote an object which is no record, or nil. It looks only at the
// start, because one object may hold a whole export, and exceed MaxRecordBytes.
func storeOfUnusableObject(object []byte) *otherStore {
	switch {
	case etcdResponse.Match(object):
		return etcd
	case dynamoDBItem.Match(object):
		return dynamoDB
	}
	return nil
}

// storeOfRecord returns the store that wrote a valid JSON object, if its key or value would be stored undecoded.
func (r *jsonReader) storeOfRecord(object []byte) *otherStore {
	fields := fieldsByLowerCaseName(object)
	switch {
	case fields["key"] == nil:
		return nil
	case fields["create_revision"] != nil && fields["mod_revision"] != nil && isBase64String(fields["key"]):
		return etcd
	case r.options.fieldForName("value") != "value":
		return nil
	case string(fields["base64"]) == "true":
		return cloudflare
	case hasConsulFields(fields) && isConsulValue(fields["value"]) && !r.hasPlainValuesWithFlags:
		return consul
	}
	return nil
}

// isMarkOfOtherStore reports whether a field's name is a reason to call storeOfRecord, which most records can skip.
func isMarkOfOtherStore(name string) bool {
	return strings.EqualFold(name, "flags") || strings.EqualFold(name, "base64") || strings.EqualFold(name, "mod_revision")
}

// hasPlainValuesWithFlags reports whether a sample has Consul's fields with a value that Consul cannot have written,
// as in a dump of memcached. One record could not tell, because a word such as "true" is valid base64 too.
func hasPlainValuesWithFlags(sample []byte) bool {
	t := newTextScanner(newBufferedReader(bytes.NewReader(sample)))
	r := jsonReader{scanner: t, document: documentStart.Match(sample)}
	for t.err == nil {
		object := r.readObject()
		if !json.Valid(object) || object[0] != '{' {
			continue
		}
		if fields := fieldsByLowerCaseName(object); hasConsulFields(fields) && !isConsulValue(fields["value"]) {
			return true
		}
	}
	return false
}

// consulFields lists the fields of 'consul kv export' and of Consul's HTTP API.
var consulFields = []string{"key", "flags", "value", "namespace", "partition", "session", "lockindex", "createindex", "modifyindex"}

func hasConsulFields(fields map[string][]byte) bool {
	for name := range fields {
		if !slices.Contains(consulFields, name) {
			return false
		}
	}
	// Consul's flags are always a number.
	_, err := strconv.ParseFloat(strings.Trim(string(fields["flags"]), `"`), 64)
	return fields["value"] != nil && err == nil
}

func isConsulValue(raw []byte) bool { return string(raw) == "null" || isBase64String(raw) }

func isBase64String(raw []byte) bool {
	if raw[0] != '"' {
		return false
	}
	_, err := base64.StdEncoding.DecodeString(unquoteJSON(raw))
	return err == nil
}

func fieldsByLowerCaseName(object []byte) map[string][]byte {
	fields := map[string][]byte{}
	for name, raw := range objectFields(object) {
		fields[strings.ToLower(name)] = raw
	}
	return fields
}
