//go:build system || invariants

package nodetest

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/web/itemjson"
)

func TestItemJSONForm(t *testing.T) {
	db, err := kvstore.Open("", nil)
	require.NoError(t, err)
	defer db.Close()
	key := kvstore.Group("carts").Key("\xff")
	require.NoError(t, db.Set(key).Add(t.Context(), "tea"))
	it, err := db.Get(t.Context(), key)
	require.NoError(t, err)

	text, err := json.Marshal(itemjson.FromItem(it))
	require.NoError(t, err)
	require.Regexp(t, `^{"group":"carts","key":{"base64":"/w=="},"value":null,"kind":"set","version":"[^"]+","modified":"[^"]+Z"}$`, string(text))
	state, ok := itemjson.DecodeCRDT(it.Value)
	require.True(t, ok)
	require.Equal(t, []any{"tea"}, itemjson.CRDTContents(state, func(element string) any { return element }))
	_, ok = itemjson.DecodeCRDT([]byte("plain"))
	require.False(t, ok)
}
