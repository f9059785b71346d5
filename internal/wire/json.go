package wire

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
)

// DecodeJSON is like json.Unmarshal, but skips a number that is too large for an int field. This lets a 32-bit
// client read a status with byte counts above 2 GiB. Type errors that follow such a number go unnoticed, because
// json.Unmarshal reports only the first.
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
