package wire

import (
	"encoding/json"
	"errors"
	"reflect"
	"strings"
)

// DecodeJSON decodes the body of a reply such as a status. A whole number that is too large for its int stays zero, as
// does any later value that does not fit its field. A client with 32 bits could otherwise not see the status once a
// move has copied 2 GiB.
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
