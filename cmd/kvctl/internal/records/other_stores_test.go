package records

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOtherStoresAreNamed(t *testing.T) {
	plain := strings.Repeat(`{"key":"a","value":"1"}`+"\n", sampleBytes/10)
	long := strings.Repeat("A", MaxRecordBytes)
	for _, c := range []struct {
		text, store string
		options     Options
	}{
		{text: plain + `{"key":"b","value":"AA==","base64":true}`, store: "Cloudflare"},
		{text: `{"header":{"cluster_id":"1"},"kvs":[{"key":"YQ==","value":"` + long + `"}]}`, store: "etcd"},
		{text: `[{"key":"a","flags":0,"value":"` + long[:2*sampleBytes] + `"}]`, store: "Consul"},
		{text: `{"key":"a","flags":0,"value":"AA=="}`, store: "Consul", options: Options{KeyField: "key", ValueField: "value"}},
		{text: `{"Item":{"id":{"S":"a"}}}`, store: "DynamoDB", options: Options{KeyField: "id", ValueField: "."}},
		{text: `{"key":{"S":"a"},"value":{"S":"b"}}`, store: "DynamoDB"},
		{text: `{"count":1,"kvs":[{"value":"AA==","mod_revision":2,"key":"YQ=="}],"header":{}}`, store: "etcd"},
		{text: `{"key":"a","flags":"0","value":"AA=="}`, store: "Consul"},
		{text: `$ion_1_0 {Item:{id:"a",body:"b"}}`, store: "DynamoDB"},
	} {
		got := summary(strings.NewReader(c.text), c.options)
		require.True(t, strings.Contains(got, c.store), "%.80s: %.200s", c.text, got)
	}
}

func TestSimilarFilesAreNotTakenForOtherStores(t *testing.T) {
	for text, want := range map[string]string{
		`{"key":"a","flags":0,"value":"true"}` + "\n" + `{"key":"b","flags":0,"value":"no"}`: "a=true b=no",
		`{"key":"a","flags":0,"value":"true","owner":"ann"}`:                                 "a=true",
		`{"key":"a","flags":["beta"],"value":"true"}`:                                        "a=true",
		`{"key":"a","flags":"ro","value":"blue"}`:                                            "a=blue",
		`{"key":"a","value":"true","base64":false}`:                                          "a=true",
		`{"value":{"S":"x"},"key":"a"}`:                                                      `a={"S":"x"}`,
		`{"id":"a","value":{"S":"x"}}`:                                                       "!1",
		`{"header":{"cluster_id":1},"key":"a","value":1}`:                                    "a=1",
	} {
		require.Equal(t, want, summary(strings.NewReader(text), Options{}))
	}
}
