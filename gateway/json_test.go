package gateway

import (
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestLenientJSON(t *testing.T) {
	c := caller{t, Handler(open(t, nil), nil)}
	for _, write := range []string{
		`{"KEY":"k","Value":"v"}`,
		`{"\u212aey":"k","value":"v"}`, // The Kelvin sign is a capital k.
		`{"key":"k","value":"v","group":null,"delete":null,"ttl":null,"replaces":null}`,
		`{"key":{"BASE64":"a\nw=="},"value":{"base64":[118]},"ttl":"1h"}`,
	} {
		c.want(204, "POST /batch", "\uFEFF"+`{"Writes":[`+write+"]} \n")
		got := c.items(200, "POST /batch/get", `{"KEYS":["k",{"Key":"k","group":null},{"Base64":"aw=="}]}`)
		require.Len(t, got, 3)
		for _, it := range got {
			require.EqualValues(t, "kv", it.Key+*it.Value, write)
		}
		c.want(204, "DELETE /kv/k", "")
	}
	for _, body := range []string{`null`, `{"keys":null}`} {
		require.Empty(t, c.items(200, "POST /batch/get", body))
	}
	c.want(204, "POST /counters/n", `{"add":9223372036854775807}`)
	require.Contains(t, c.get("/counters/n"), "9223372036854775807")
}

func TestJSONErrorsNameCauseAndPlace(t *testing.T) {
	c := caller{t, Handler(open(t, nil), nil)}
	tooMany := `{"keys":[` + strings.Repeat(`"k",`, kvstore.MaxBatch) + `"k"]}`
	for _, test := range []struct{ path, body, want string }{
		{"/counters/n", ``, `unexpected EOF, after byte 0`},
		{"/counters/n", `{"add":1}{}`, `invalid character '{' after top-level value, after byte 9`},
		{"/counters/n", "\uFEFF\uFEFF{}", `after byte 0`},
		{"/counters/n", `[]`, `unexpected array at ""`},
		{"/counters/n", `{"add":1,"ADD":2}`, `the field "/ADD" is given twice`},
		{"/counters/n", `{"a_dd":1}`, `unknown field "/a_dd"`},
		{"/counters/n", `{"add":"1"}`, `unexpected string at "/add"`},
		{"/counters/n", `{"add":1e3}`, `unexpected number 1e3 at "/add"`},
		{"/counters/n", `{"add":9223372036854775808}`, `unexpected number 9223372036854775808 at "/add"`},
		{"/counters/n", `{"add":1,"id":null}`, `at "/id": keys, values and elements are strings`},
		{"/sets/s", `{"add":"a"}`, `at "/add": an array is expected`},
		{"/sets/s", `{"add":["a",]}`, `after byte 11`},
		{"/sets/s", `{"add":["a"`, `unexpected EOF, after byte 11`},
		{"/sets/s", `{"add":["a","\ud800"]}`, `at "/add/1": keys, values and elements are strings of valid Unicode`},
		{"/sets/s", "{\"add\":[\"\xff\"]}", `at "/add/0": keys, values and elements are strings of valid Unicode`},
		{"/batch", `{"writes":[{"key":"port","value":5432}]}`, `at "/writes/0/value": keys, values and elements are strings, so put quotes around the number 5432`},
		{"/sets/s", `{"add":[true]}`, `put quotes around the boolean true`},
		{"/batch", `{"writes":7}`, `at "/writes": an array is expected`},
		{"/sets/s", `{"add":["a",[]]}`, `unexpected array at "/add/1"`},
		{"/sets/s", `{"add":[{}]}`, `at "/add/0": a string or {"base64":"..."} is expected`},
		{"/sets/s", `{"add":[{"base64":"!"}]}`, `at "/add/0/base64": illegal base64 data`},
		{"/sets/s", `{"add":[{"base64":"","Base64":"AA=="}]}`, `the field "/add/0/Base64" is given twice`},
		{"/batch", `{"writes":[{"key":"a","value":"","Key":"b"}]}`, `the field "/writes/0/Key" is given twice`},
		{"/batch", `{"writes":[{"key":"a","value":"","ttl":{}}]}`, `unexpected object at "/writes/0/ttl"`},
		{"/batch/get", `{"keys":[null]}`, `at "/keys/0": keys, values and elements are strings`},
		{"/batch/get", `{"keys":[{"group":"g"}]}`, `at "/keys/0": give a "key"`},
		{"/batch/get", `{"keys":[{"key":"a","KEY":"b"}]}`, `the field "/keys/0/KEY" is given twice`},
		{"/batch/get", `{"keys":[{"key":"a","base64":null}]}`, `at "/keys/0": a string or`},
		{"/batch/get", `{"keys":[{"group":null,"base64":"AA=="}]}`, `at "/keys/0": a string or`},
		{"/batch/get", tooMany, fmt.Sprintf("an array may have %d elements", kvstore.MaxBatch)},
	} {
		var problem struct{ Message string }
		require.NoError(t, json.Unmarshal(c.want(400, "POST "+test.path, test.body).Body.Bytes(), &problem))
		require.Contains(t, problem.Message, test.want, "%.80s", test.body)
	}
}

func TestManyNamesStayWithinReservedMemory(t *testing.T) {
	var object strings.Builder
	for i := range 100_000 {
		fmt.Fprintf(&object, `"%x":0,`, i)
	}
	h := Handler(open(t, nil), nil)
	for _, format := range []string{`{"writes":[{"ttl":{%s"":0}}]}`, `{"writes":[{"key":[{%s"":0}]}]}`} {
		body := fmt.Sprintf(format, object.String())
		w, r := httptest.NewRecorder(), httptest.NewRequest("POST", "/batch", strings.NewReader(body))
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		h.ServeHTTP(w, r)
		runtime.ReadMemStats(&after)
		require.Equal(t, 400, w.Code)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64((1+decodingCopies)*len(body)), format)
	}
}
