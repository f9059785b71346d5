// Package records reads and writes the files of kvctl import and export: JSON lines and CSV.
//
// Writing is strict and lossless. Reading accepts files as editors, spreadsheets and other programs save them, but
// rejects ambiguous input. docs/kvctl.md specifies the formats.
package records

import (
	"encoding/base64"
	"errors"
	"fmt"
	"net/url"
	"path/filepath"
	"strings"
	"time"
	"unicode/utf8"

	"example.com/kvstore"
)

// A Record is a key and its value. Both may contain arbitrary bytes.
type Record struct {
	Key, Value string
	// Expires is the expiry time, or zero for none. A file may specify TTL instead.
	Expires time.Time
	TTL     time.Duration
	// Line is the line on which the record starts in its file.
	Line int
}

// A Refusal is the error for a rejected record. Reading can continue with the next record.
type Refusal struct {
	Line   int    `json:"line"`
	Reason string `json:"reason"`
	// MoreLines is the number of lines after Line that the malformed record consumed. After an unterminated quote,
	// those lines may be valid records.
	MoreLines int `json:"lines_left_out,omitempty"`
}

func (r *Refusal) Error() string { return fmt.Sprintf("line %d: %s", r.Line, r.Reason) }

// A Format is a file format for import and export.
type Format string

// These are the supported formats. TSV is CSV with tabs as delimiters.
const (
	JSONL Format = "jsonl"
	CSV   Format = "csv"
	TSV   Format = "tsv"
)

// ParseFormat parses the name of a format.
func ParseFormat(name string) (Format, error) {
	switch f := Format(strings.ToLower(name)); f {
	case CSV, TSV:
		return f, nil
	case JSONL, "json", "ndjson":
		return JSONL, nil
	}
	return "", errors.New("use jsonl, csv or tsv")
}

// FormatOf returns the format that a file name's extension implies, or "".
func FormatOf(name string) Format {
	f, _ := ParseFormat(strings.TrimPrefix(filepath.Ext(strings.TrimSuffix(name, ".gz")), "."))
	return f
}

// ParseTTL parses a duration such as "90m", or a number of seconds.
func ParseTTL(s string) (time.Duration, error) {
	unit := ""
	if strings.Trim(s, "0123456789.") == "" {
		unit = "s"
	}
	d, err := time.ParseDuration(s + unit)
	if err != nil || (d != 0 && d < time.Millisecond) {
		return 0, fmt.Errorf("%.40q is no TTL; use seconds, or a duration from 1ms up such as 90m", s)
	}
	return d, nil
}

// parseTime parses an RFC 3339 time, or one of the variants that databases write.
func parseTime(s string) (time.Time, error) {
	for _, zone := range []string{"Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " UTC"} {
		for _, layout := range []string{"2006-01-02T15:04:05", time.DateTime} {
			if t, err := time.Parse(layout+zone, s); err == nil {
				return t, nil
			}
		}
	}
	return time.Time{}, fmt.Errorf("expires is %.40q; use a time with its zone, such as 2030-01-31T12:00:00Z", s)
}

// rawFields holds the undecoded parts of a record, keyed by the names that Options.fieldForName returns.
type rawFields map[string]string

func (f rawFields) toRecord() (r Record, err error) {
	if r.Key, err = f.decodeField("key"); err != nil {
		return r, err
	}
	if f.has("group") {
		group, err := f.decodeField("group")
		if err != nil {
			return r, err
		}
		r.Key = kvstore.Group(group).Key(r.Key)
	}
	if r.Key == "" {
		return r, errors.New("the key is empty")
	}
	if r.Value, err = f.decodeField("value"); err != nil {
		return r, err
	}
	if s := strings.TrimSpace(f["expires"]); s != "" {
		r.Expires, err = parseTime(s)
	} else if s := strings.TrimSpace(f["ttl"]); s != "" {
		r.TTL, err = ParseTTL(s)
	}
	return r, err
}

func (f rawFields) has(name string) bool {
	_, isText := f[name]
	_, isCoded := f[name+"_base64"]
	return isText || isCoded
}

// decodeField returns the group, key or value, with any base64 or percent encoding removed.
func (f rawFields) decodeField(name string) (string, error) {
	text := f[name]
	coded := f[name+"_base64"]
	switch encoding := strings.TrimSpace(f["encoding"]); {
	case !f.has(name) && name == "value":
		return "", errors.New("there is no value; " +
			"if it has another name, give that as --value-field, or --value-field . for a whole JSON object")
	case !f.has(name):
		return "", fmt.Errorf("there is no %s; if it has another name, give that as --%[1]s-field", name)
	case text != "" && coded != "":
		return "", fmt.Errorf("both %s and %[1]s_base64 are given", name)
	case coded != "":
		b, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(coded, "="))
		if err != nil {
			return "", fmt.Errorf("the %s: %w", name, err)
		}
		return string(b), nil
	case !utf8.ValidString(text):
		return "", errNotUTF8
	case strings.EqualFold(encoding, percentEncoding):
		return url.PathUnescape(text)
	case encoding != "":
		return "", fmt.Errorf("encoding is %.40q; use %q or nothing, or the field %s_base64", encoding, percentEncoding, name)
	}
	return text, nil
}
