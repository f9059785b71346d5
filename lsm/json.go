package lsm

import (
	"encoding/json/jsontext"

	"example.com/kvstore/internal/base/reportjson"
)

// These reports contain durations, errors or arbitrary bytes, which encoding/json/v2 cannot encode by itself.

// MarshalJSONTo implements [encoding/json/v2.MarshalerTo].
func (m *Metrics) MarshalJSONTo(enc *jsontext.Encoder) error {
	return reportjson.Marshal(enc, m)
}

// UnmarshalJSONFrom implements [encoding/json/v2.UnmarshalerFrom].
func (m *Metrics) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return reportjson.Unmarshal(dec, m)
}

// MarshalJSONTo implements [encoding/json/v2.MarshalerTo].
func (r *Report) MarshalJSONTo(enc *jsontext.Encoder) error {
	return reportjson.Marshal(enc, r)
}

// UnmarshalJSONFrom implements [encoding/json/v2.UnmarshalerFrom].
func (r *Report) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return reportjson.Unmarshal(dec, r)
}
