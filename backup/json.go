package backup

import (
	"encoding/json/jsontext"

	"example.com/kvstore/internal/base/reportjson"
)

// These reports contain durations, errors or arbitrary bytes, which encoding/json/v2 cannot encode by itself.

// MarshalJSONTo implements [encoding/json/v2.MarshalerTo].
func (c *Copy) MarshalJSONTo(enc *jsontext.Encoder) error {
	return reportjson.Marshal(enc, c)
}

// UnmarshalJSONFrom implements [encoding/json/v2.UnmarshalerFrom].
func (c *Copy) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	return reportjson.Unmarshal(dec, c)
}
