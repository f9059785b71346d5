package records

import (
	"bytes"
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
)

// FuzzObjectFields compares objectFields with encoding/json.
func FuzzObjectFields(f *testing.F) {
	for _, object := range []string{`{ }`, `{"":null}`, `{ "a\\" : "\":,}" , "\u0062":[{"c":1},"]"],"d":{},"d":-1e3 }`} {
		f.Add([]byte(object))
	}
	f.Fuzz(func(t *testing.T, object []byte) {
		var want map[string]json.RawMessage
		if !bytes.HasPrefix(object, []byte("{")) || json.Unmarshal(object, &want) != nil {
			return
		}
		got := map[string]json.RawMessage{}
		for name, raw := range objectFields(object) {
			got[name] = raw
		}
		require.Equal(t, want, got)
	})
}
