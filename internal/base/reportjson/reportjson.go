// Package reportjson lets encoding/json/v2 encode and decode reports such as kvstore.Status. Durations are nanoseconds
// and invalid UTF-8 becomes U+FFFD, as in encoding/json. An error is its message.
//
// Version 1 calls the same methods of a report. For it, both functions return errors.ErrUnsupported, which selects the
// default encoding. Its output is therefore unchanged, even for a struct that embeds a report. The methods need pointer
// receivers, because that struct may embed a nil pointer.
package reportjson

import (
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
)

// Marshal implements the method MarshalJSONTo of the report that v points to.
func Marshal(enc *jsontext.Encoder, v any) error {
	if handlesDurations(enc.Options()) {
		return errors.ErrUnsupported
	}
	callers, _ := json.GetOption(enc.Options(), json.WithMarshalers)
	marshalers := json.JoinMarshalers(callers, json.MarshalToFunc(marshalError))
	return json.MarshalEncode(enc, v, jsonv1.FormatDurationAsNano(true), jsontext.AllowInvalidUTF8(true), json.WithMarshalers(marshalers))
}

// Unmarshal implements the method UnmarshalJSONFrom of the report that v points to.
func Unmarshal(dec *jsontext.Decoder, v any) error {
	if handlesDurations(dec.Options()) {
		return errors.ErrUnsupported
	}
	callers, _ := json.GetOption(dec.Options(), json.WithUnmarshalers)
	unmarshalers := json.JoinUnmarshalers(callers, json.UnmarshalFromFunc(unmarshalError))
	return json.UnmarshalDecode(dec, v, jsonv1.FormatDurationAsNano(true), json.WithUnmarshalers(unmarshalers))
}

// handlesDurations is true in version 1, and within Marshal and Unmarshal, whose recursion it ends.
func handlesDurations(o json.Options) bool {
	asNano, _ := json.GetOption(o, jsonv1.FormatDurationAsNano)
	return asNano
}

func marshalError(enc *jsontext.Encoder, err *error) error {
	if *err == nil {
		return enc.WriteToken(jsontext.Null)
	}
	return enc.WriteToken(jsontext.String((*err).Error()))
}

func unmarshalError(dec *jsontext.Decoder, target *error) error {
	var message *string
	if err := json.UnmarshalDecode(dec, &message); err != nil {
		return err
	}
	*target = nil
	if message != nil {
		*target = errors.New(*message)
	}
	return nil
}
