//go:build unix

package main

import (
	"bytes"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// pipe runs a command on the input, and returns its output, its messages and its exit code.
func pipe(t *testing.T, input string, name string, args ...string) (stdout, stderr string, code int) {
	var out, messages bytes.Buffer
	cmd := exec.Command(name, args...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout = &out
	cmd.Stderr = &messages
	require.NoError(t, cmd.Start())
	cmd.Wait()
	return out.String(), messages.String(), cmd.ProcessState.ExitCode()
}

// TestExportsOfOtherStores imports each export, runs the filter in the refusal, and imports the result.
func TestExportsOfOtherStores(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("jq"); err != nil && os.Getenv("CI") == "" {
		t.Skip("jq is not installed")
	}
	const (
		etcdKeys = `{"key":"ZW1wdHk=","create_revision":4,"mod_revision":4,"version":1},` +
			`{"key":"cG9ydA==","create_revision":2,"mod_revision":2,"version":1,"value":"NTQzMg=="},` +
			`{"key":"/2Jpbg==","create_revision":3,"mod_revision":3,"version":1,"value":"/wD+"}`
		etcdLeased = `{"key":"bGVhZGVy","create_revision":5,"mod_revision":5,"version":1,"value":"bjE=","lease":9177670796141067016}`
		etcdHeader = `{"header":{"cluster_id":9071267296744834852,"member_id":709307465909108573,"revision":5,"raft_term":2},`

		dynamoPort  = `{"id":{"S":"port"},"body":{"N":"5432"},"ttl":{"N":"4102444800"}}`
		dynamoOther = `{"body":{"B":"/wD+"},"id":{"B":"/2Jpbg=="}}`
		dynamoEmpty = `{"id":{"S":"empty"},"body":{"S":""},"note":{"NULL":true}}`
	)
	plain := map[string]string{"port": "5432", "empty": "", "bin": "\xff\x00\xfe"}
	binaryKey := map[string]string{"port": "5432", "empty": "", "\xffbin": "\xff\x00\xfe"}
	year2100 := time.Unix(4102444800, 0)
	for _, c := range []struct {
		store, file string
		values      map[string]string
		expiries    map[string]time.Time
		// refusal is part of the message for the records that the filter cannot convert.
		refusal string
	}{
		{store: "Consul", values: plain, file: "[\n\t{\n\t\t\"key\": \"empty\",\n\t\t\"flags\": 0,\n\t\t\"value\": \"\"\n\t},\n" +
			`{"key":"port","flags":42,"value":"NTQzMg=="},{"key":"bin","flags":0,"value":"/wD+","namespace":"default"}]`},
		{store: "Consul", values: plain, file: `[{"LockIndex":0,"Key":"empty","Flags":0,"Value":null,"CreateIndex":7,"ModifyIndex":7},` +
			`{"LockIndex":0,"Key":"port","Flags":0,"Value":"NTQzMg==","CreateIndex":8,"ModifyIndex":8},` +
			`{"LockIndex":0,"Key":"bin","Flags":0,"Value":"/wD+","CreateIndex":9,"ModifyIndex":9}]`},
		{store: "etcd", values: binaryKey, file: etcdHeader + `"kvs":[` + etcdKeys + `],"count":3}`},
		{store: "etcd", values: binaryKey, file: etcdHeader + `"kvs":[` + etcdLeased + "," + etcdKeys + `],"count":4}`, refusal: "an etcd lease"},
		{store: "etcd", values: binaryKey, file: strings.ReplaceAll(etcdKeys, "},", "}\n")},
		{
			store: "Cloudflare", values: plain, expiries: map[string]time.Time{"port": year2100, "bin": time.Now().Add(time.Hour)},
			file: `[{"key":"port","value":"5432","expiration":4102444800,"base64":false},{"key":"empty","value":"","metadata":{"a":1}},` +
				`{"key":"gone","value":"1","expiration":1700000000},` +
				`{"key":"bin","value":"/wD+","expiration":4102444800,"expiration_ttl":3600,"base64":true}]`,
		},
		{
			store: "DynamoDB", values: binaryKey, expiries: map[string]time.Time{"port": year2100},
			file: `{"Item":` + dynamoPort + "}\n" + `{"Item":` + dynamoOther + "}\n" + `{"Item":` + dynamoEmpty + "}\n" +
				`{"Item":{"id":{"S":"gone"},"body":{"S":"1"},"ttl":{"N":"1700000000"}}}`,
		},
		{
			store: "DynamoDB", values: binaryKey, expiries: map[string]time.Time{"port": year2100},
			file: "{\n    \"Count\": 3,\n    \"Items\": [\n" + dynamoPort + "," + dynamoOther + "," + dynamoEmpty + `],"ConsumedCapacity":null}`,
		},
		{
			store: "DynamoDB", values: map[string]string{"12345678901234567890": `{"M":{"a":{"BOOL":false}}}`}, refusal: "there is no value",
			file: `{"id":{"N":"12345678901234567890"},"body":{"M":{"a":{"BOOL":false}}}}` + "\n" + `{"id":{"S":"no body"}}`,
		},
	} {
		db := listeningNode(t, kvstore.LastWriterWins)
		importFile := func(file string) (messages string, code int) {
			_, messages, code = pipe(t, file, "kvctl", "import", "--addr", db.Addr(), "--timeout", "1m")
			return messages, code
		}
		stored := func() map[string]string {
			values := map[string]string{}
			for it, err := range db.Scan(t.Context(), kvstore.Prefix("")) {
				require.NoError(t, err)
				values[strings.Clone(it.Key)] = string(it.Value)
				require.WithinDuration(t, c.expiries[it.Key], it.Expires, 10*time.Minute, it.Key)
			}
			return values
		}
		messages, code := importFile(c.file)
		require.Equal(t, exitInvalid, code, messages)
		require.Contains(t, messages, "an export of "+c.store)
		require.Empty(t, stored())

		command := messages[strings.LastIndex(messages, "\njq ")+1:]
		converted, messages, code := pipe(t, c.file, "sh", "-c", command)
		require.Zero(t, code, messages)
		messages, code = importFile(converted)
		if c.refusal != "" {
			require.Equal(t, exitRefused, code, messages)
			require.Contains(t, messages, c.refusal)
		} else {
			require.Zero(t, code, messages)
			require.NotContains(t, messages, "left out")
		}
		require.Equal(t, c.values, stored(), converted)
	}
}
