package records

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// exportWithoutValue returns the export of a value, and the same file with only the value's readable content.
func exportWithoutValue(t *testing.T, value string, format Format) (whole, contentOnly string) {
	var file bytes.Buffer
	w := NewWriterWithColumns(&file, format, Columns{Content: true})
	require.NoError(t, errors.Join(w.Write(Record{Key: "a", Value: value}), w.Flush()))
	whole = file.String()
	if format == JSONL {
		var fields map[string]json.RawMessage
		require.NoError(t, json.Unmarshal(file.Bytes(), &fields))
		delete(fields, "value")
		line, err := json.Marshal(fields)
		require.NoError(t, err)
		return whole, string(line)
	}
	rows, err := csv.NewReader(&file).ReadAll()
	require.NoError(t, err)
	rows[1][1] = ""
	var edited strings.Builder
	require.NoError(t, csv.NewWriter(&edited).WriteAll(rows))
	return whole, edited.String()
}

func TestContentOfAnExportIsNeverAltered(t *testing.T) {
	set := func(members ...string) string {
		value, err := EncodeSet(members)
		require.NoError(t, err)
		return value
	}
	hash := func(name, text string) string {
		value, err := EncodeHash(map[string]string{name: text})
		require.NoError(t, err)
		return value
	}
	for name, test := range map[string]struct {
		value   string
		refused bool
	}{
		"binary members":         {set("\x00", "\ufffd", "\xfe", "\xff"), false},
		"binary value":           {hash("f", "\xff"), false},
		"control bytes in name":  {hash("\x00\x7f%41", "v"), false},
		"binary name":            {hash("f\xff", "v"), true},
		"binary name of counter": {hash("f\xff", "1"), true},
	} {
		t.Run(name, func(t *testing.T) {
			for _, format := range []Format{JSONL, CSV} {
				whole, contentOnly := exportWithoutValue(t, test.value, format)
				got, err := readFirst(whole, Options{Strict: true})
				require.NoError(t, err)
				require.Equal(t, test.value, got.Value)

				got, err = readFirst(contentOnly, Options{})
				if test.refused {
					require.ErrorContains(t, err, "import the export unchanged", contentOnly)
					continue
				}
				require.NoError(t, err)
				require.Equal(t, test.value, got.Value, contentOnly)
			}
		})
	}
}

func TestHalfASurrogatePairInASetOrHashIsRefused(t *testing.T) {
	for _, fields := range []string{
		`"type":"hash","content":{"f\udcff":"v"}`,
		`"type":"hash","content":{"f":"\udcff"}`,
		`"type":"map","content":{"f\udcff":"v"}`,
		`"type":"set","content":["\udcff"]`,
	} {
		_, err := readFirst(`{"key":"a",`+fields+"}", Options{})
		require.ErrorContains(t, err, "half a surrogate pair", fields)
	}
}

func TestNameInAHashMayHaveTheReplacementCharacter(t *testing.T) {
	want, err := EncodeHash(map[string]string{"a:\ufffd": "v"})
	require.NoError(t, err)
	got, err := readFirst(`{"key":"a","type":"hash","content":{"a:\ufffd":"v"}}`, Options{})
	require.NoError(t, err)
	require.Equal(t, want, got.Value)
}

func TestRegisterWithSeveralValuesIsRefused(t *testing.T) {
	_, err := readFirst(`{"key":"a","type":"map","content":{"register:city":["Oslo","Bern"]}}`, Options{})
	require.ErrorContains(t, err, `the field "register:city" has several values`)
}
