package typed_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/typed"
)

func TestScanOfKeysOnlyDecodesNothing(t *testing.T) {
	db, err := kvstore.Open("", nil)
	require.NoError(t, err)
	defer db.Close()
	_, err = db.Put(t.Context(), "k", []byte("no JSON"))
	require.NoError(t, err)
	var keys []string
	for it, err := range typed.New[int](db, nil).Scan(t.Context(), kvstore.KeysOnly) {
		require.NoError(t, err)
		keys = append(keys, it.Key)
	}
	require.Equal(t, []string{"k"}, keys)
}
