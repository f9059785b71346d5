package wire

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
)

// DecodeJSON decodes a JSON reply body, such as a status. An integer that overflows its int field is left at zero
// without an error, as is any later value that does not fit its field. Otherwise a 32-bit client could not read the
// status once a partition move had copied 2 GiB.
func DecodeJSON(body []byte, value any) error {
	err := json.Unmarshal(body, value)
	if typeErr, ok := errors.AsType[*json.UnmarshalTypeError](err); ok && typeErr.Type.Kind() == reflect.Int {
		number, isNumber := strings.CutPrefix(typeErr.Value, "number ")
		if isNumber && strings.Trim(number, "0123456789") == "" {
			return nil
		}
	}
	return err
}
