package resp

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
)

func TestAlteredGroupKeyIsOnlyReadAndDeleted(t *testing.T) {
	db := openNode(t, kvstore.Options{})
	w := dial(t, listen(t, db, nil).Addr())
	key := kvstore.Group("g").Key("a") + "x"
	quoted := strings.ReplaceAll(strconv.QuoteToASCII(key), " ", `\x20`)
	for _, line := range []string{"SET " + quoted + " v", "SET " + quoted + " v NX", "INCR " + quoted, "SADD " + quoted + " e", "HSET " + quoted + " f v"} {
		require.Contains(t, w.do(line), "extended or cut", "%q", line)
	}
	version, err := db.Put(t.Context(), "other", nil)
	require.NoError(t, err)
	require.NoError(t, probe.StoreLocally(db, key, []byte("stored"), version.Clock().Max().Stamp))
	require.Contains(t, w.do("GET "+key), "stored")
	require.Contains(t, w.do("DEL "+key), "1")
	_, err = db.Get(t.Context(), key)
	require.ErrorIs(t, err, kvstore.ErrNotFound)
}

func TestPanicInMergeFuncFailsTheCommand(t *testing.T) {
	db := openNode(t, kvstore.Options{Conflicts: kvstore.MergeFunc(func(_, _ []byte) []byte { panic("short value") })})
	w := dial(t, listen(t, db, nil).Addr())
	for range 2 {
		_, err := db.Put(t.Context(), "k", []byte("v"))
		require.NoError(t, err)
	}
	for _, line := range []string{"GET k", "MGET k other", "APPEND k v", "INCR k", "SADD k e"} {
		require.Contains(t, w.do(line), "WRONGTYPE", line)
	}
	require.Contains(t, w.do("PING"), "PONG")
}
