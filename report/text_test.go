package report

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTextInJSON(t *testing.T) {
	for form, want := range map[string]Text{
		`""`: "", `"ü"`: "ü", `"\ud83d\ude00\ufffd\\ud83d"`: "😀\ufffd\\ud83d", `{"base64":"/w=="}`: "\xff", `{"base64":""}`: "",
	} {
		var got Text
		require.NoError(t, json.Unmarshal([]byte(form), &got), form)
		require.Equal(t, want, got)
	}
	for _, form := range []string{
		`"\ud83d"`, `"\ude00"`, `"\ud83dx"`, `"\ud83d\ud83d"`, "\"\xff\"", `null`, `1`, `{}`, `{"base64":"/w==","x":1}`,
	} {
		require.ErrorIs(t, json.Unmarshal([]byte(form), new(Text)), errInvalidText, form)
	}
}
