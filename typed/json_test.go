package typed_test

import (
	"log"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/typed"
)

type binaryText struct{}

func (binaryText) MarshalText() ([]byte, error) { return []byte("\xff"), nil }

func TestStringsThatAreNotUTF8AreRefused(t *testing.T) {
	ctx := t.Context()
	db := open(t, nil)
	values := typed.New[any](db, nil)
	type quoted struct {
		Text string `json:",string"`
	}
	for _, value := range []any{
		kvstore.Group("g").Key("a"), cart{Items: []string{"caf\xe9"}}, map[string]int{"\xff": 1}, binaryText{}, quoted{"\xff"},
	} {
		_, err := values.Put(ctx, "k", value)
		require.ErrorIs(t, err, kvstore.ErrInvalid, "%#v", value)
		_, err = values.Update(ctx, "k", func(v *any) error { *v = value; return nil })
		require.ErrorIs(t, err, kvstore.ErrInvalid, "%#v", value)
	}

	carts := typed.New[cart](db, nil)
	_, err := carts.Put(ctx, "k", cart{Owner: "\ufffd<é"})
	require.NoError(t, err)
	got, err := carts.Get(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, "\ufffd<é", got.Owner)
}

func TestStoredInvalidUnicodeIsReadButNotAltered(t *testing.T) {
	ctx := t.Context()
	db := open(t, nil)
	orders := typed.New[order](db, nil)
	for _, invalid := range []string{"\xe9", `\ud83d`, `\ude00`} {
		text := `"a` + invalid + `"`
		stored := `{"Name":` + text + `}`
		_, err := db.Put(ctx, "k", []byte(stored))
		require.NoError(t, err)
		got, err := orders.Get(ctx, "k")
		require.NoError(t, err)
		require.Equal(t, "a\ufffd", got.Name)

		for _, stored := range []string{stored, `{"ByName":{` + text + `:{"ID":1}},"X":1}`} {
			_, err = db.Put(ctx, "k", []byte(stored))
			require.NoError(t, err)
			_, err = orders.Update(ctx, "k", func(*order) error { return nil })
			require.ErrorIs(t, err, kvstore.ErrWrongType)
			require.ErrorContains(t, err, "not valid Unicode")
		}

		unknown := text + `:{` + text + `:` + text + `}`
		rest := `"Lines":[{"ID":1,` + unknown + `}],` + unknown + `}`
		checkUpdate(t, `{"Name":"\ufffd",`+rest, "{\"Name\":\"\ufffdb\","+rest, func(o *order) { o.Name += "b" })
	}
}

// firstByte panics on an empty value.
type firstByte struct{}

func (firstByte) Encode(b byte) ([]byte, error) { return []byte{b}, nil }
func (firstByte) Decode(b []byte) (byte, error) { return b[0], nil }

func TestMirrorSurvivesPanics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		db := open(t, &kvstore.Options{Conflicts: kvstore.MergeFunc(func(_, _ []byte) []byte { panic("a value") })})
		g := kvstore.Group("g")
		_, err := db.Put(ctx, g.Key("a"), nil)
		require.NoError(t, err)
		m, err := typed.NewMirror[byte](ctx, db, firstByte{}, g)
		require.NoError(t, err)
		defer m.Close()
		require.ErrorContains(t, m.Err(), "the codec panicked")

		lines := make(logLines, 100)
		defer log.SetOutput(log.Writer())
		log.SetOutput(lines)
		_, err = db.Put(ctx, g.Key("a"), []byte("a sibling"))
		require.NoError(t, err)
		time.Sleep(2 * time.Second)
		require.ErrorContains(t, m.Err(), "the merge function panicked")
		require.Len(t, lines, 1)
		require.NotContains(t, <-lines, "a value", "the panic's text may quote a value")

		require.NoError(t, db.Delete(ctx, g.Key("a")))
		_, err = db.Put(ctx, g.Key("a"), []byte("b"))
		require.NoError(t, err)
		time.Sleep(10 * time.Second)
		require.NoError(t, m.Err())
		got, _ := m.Get("a")
		require.EqualValues(t, 'b', got)
	})
}
