package typed_test

import (
	"math"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/typed"
)

type cart struct {
	Owner string
	Items []string
}

func open(t testing.TB, o *kvstore.Options) *kvstore.DB {
	db, err := kvstore.Open("", o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

func add(item string) func(*cart) error {
	return func(c *cart) error { c.Items = append(c.Items, item); return nil }
}

func TestGetMany(t *testing.T) {
	ctx := t.Context()
	db := open(t, nil)
	for key, value := range map[string]string{"zero": "0", "one": "1", "text": "x"} {
		_, err := db.Put(ctx, key, []byte(value))
		require.NoError(t, err)
	}
	numbers := typed.New[int](db, nil)
	got, err := numbers.GetMany(ctx, []string{"one", "absent", "zero", "one"})
	require.NoError(t, err)
	require.Equal(t, map[string]int{"zero": 0, "one": 1}, got)
	got, err = numbers.GetMany(ctx, nil)
	require.NoError(t, err)
	require.Empty(t, got)

	got, err = numbers.GetMany(ctx, []string{"one", "text", ""})
	require.Equal(t, map[string]int{"one": 1}, got)
	var partial *kvstore.BatchError
	require.ErrorAs(t, err, &partial)
	require.Len(t, partial.Failed, 2)
	require.ErrorIs(t, partial.Failed[0].Err, kvstore.ErrWrongType)
	require.ErrorIs(t, partial.Failed[1].Err, kvstore.ErrInvalid)
}

func TestUpdateExistingDoesNotReviveAKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		carts := typed.New[cart](open(t, nil), nil)
		_, err := carts.Put(ctx, "k", cart{}, kvstore.TTL(time.Second))
		require.NoError(t, err)
		got, err := carts.UpdateExisting(ctx, "k", add("milk"), kvstore.KeepTTL)
		require.NoError(t, err)
		require.Equal(t, []string{"milk"}, got.Items)

		time.Sleep(2 * time.Second)
		for _, key := range []string{"k", "never written"} {
			_, err = carts.UpdateExisting(ctx, key, add("tea"), kvstore.KeepTTL)
			require.ErrorIs(t, err, kvstore.ErrNotFound)
			require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
			_, err = carts.Get(ctx, key)
			require.ErrorIs(t, err, kvstore.ErrNotFound)
		}
		_, err = carts.UpdateExisting(ctx, "k", nil)
		require.ErrorIs(t, err, kvstore.ErrInvalid)
	})
}

func TestValues(t *testing.T) {
	ctx, key := t.Context(), kvstore.Group("carts").Key("ann")
	carts := typed.New[cart](open(t, nil), nil)
	_, err := carts.Get(ctx, key)
	require.ErrorIs(t, err, kvstore.ErrNotFound)
	got, err := carts.Update(ctx, key, add("milk"))
	require.NoError(t, err)
	require.Equal(t, cart{Items: []string{"milk"}}, got)

	version, err := carts.Put(ctx, key, cart{Owner: "Ann"}, kvstore.TTL(time.Hour))
	require.NoError(t, err)
	it, err := carts.GetItem(ctx, key)
	require.NoError(t, err)
	require.Equal(t, cart{Owner: "Ann"}, it.Value)
	require.True(t, it.Version.Equal(version) && !it.Expires.IsZero())
	require.JSONEq(t, `{"Owner":"Ann","Items":null}`, string(it.Item.Value))

	require.NoError(t, carts.Delete(ctx, key))
	_, err = carts.Get(ctx, key)
	require.ErrorIs(t, err, kvstore.ErrNotFound)
}

func TestUpdateDeletes(t *testing.T) {
	ctx, carts := t.Context(), typed.New[cart](open(t, nil), nil)
	_, err := carts.Put(ctx, "k", cart{Owner: "Ann"})
	require.NoError(t, err)
	got, err := carts.Update(ctx, "k", func(*cart) error { return kvstore.DeleteKey })
	require.NoError(t, err)
	require.Zero(t, got)
	_, err = carts.Get(ctx, "k")
	require.ErrorIs(t, err, kvstore.ErrNotFound)
}

func TestEachRunOfAnUpdateHasItsOwnValue(t *testing.T) {
	ctx, carts, runs := t.Context(), typed.New[map[string]int](open(t, nil), nil), 0
	_, err := carts.Put(ctx, "k", map[string]int{"old": 1})
	require.NoError(t, err)
	got, err := carts.Update(ctx, "k", func(c *map[string]int) (err error) {
		(*c)["milk"]++
		if runs++; runs == 1 {
			_, err = carts.Put(ctx, "k", map[string]int{"tea": 1})
		}
		return err
	})
	require.NoError(t, err)
	require.Equal(t, map[string]int{"tea": 1, "milk": 1}, got)
}

func TestBadValuesAreNoZeroValues(t *testing.T) {
	ctx, db, group := t.Context(), open(t, nil), kvstore.Group("carts")
	carts, bad := typed.New[cart](db, nil), []string{"", "null", "7", `{"Owner":"Ann","Items":7}`, "{} {}"}
	for _, value := range bad {
		_, err := db.Put(ctx, group.Key(value), []byte(value))
		require.NoError(t, err)
		got, err := carts.Get(ctx, group.Key(value))
		require.ErrorIs(t, err, kvstore.ErrWrongType, value)
		require.Regexp(t, `wrong type of value for \w+\.cart: key .* of group "carts"`, err.Error())
		require.Zero(t, got)
		_, err = carts.Update(ctx, group.Key(value), add("milk"))
		require.ErrorIs(t, err, kvstore.ErrWrongType, value)
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
	}
	_, err := carts.Put(ctx, group.Key("good"), cart{Owner: "Ann"})
	require.NoError(t, err)
	var good, refused []string
	for it, err := range carts.Scan(ctx, group) {
		if err != nil {
			refused = append(refused, it.Name())
		} else {
			good = append(good, it.Value.Owner)
		}
	}
	require.Equal(t, []string{"Ann"}, good)
	require.ElementsMatch(t, bad, refused)

	pointer, err := typed.New[*cart](db, nil).Get(ctx, group.Key("null"))
	require.NoError(t, err, "null is how a nil pointer is written")
	require.Nil(t, pointer)
	_, err = typed.New[float64](db, nil).Put(ctx, "k", math.NaN())
	require.ErrorIs(t, err, kvstore.ErrInvalid)
}

func TestSiblingsAreAConflict(t *testing.T) {
	ctx, carts := t.Context(), typed.New[cart](open(t, &kvstore.Options{Conflicts: kvstore.KeepSiblings}), nil)
	for _, owner := range []string{"Ann", "Bob"} {
		_, err := carts.Put(ctx, "k", cart{Owner: owner})
		require.NoError(t, err)
	}
	_, err := carts.Update(ctx, "k", add("milk"))
	require.ErrorIs(t, err, kvstore.ErrConflict)
	it, err := carts.GetItem(ctx, "k")
	require.ErrorIs(t, err, kvstore.ErrConflict)
	require.Len(t, it.Siblings(), 2)

	_, err = carts.Put(ctx, "k", cart{Owner: "both"}, kvstore.Replaces(it.Version))
	require.NoError(t, err)
	got, err := carts.Get(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, "both", got.Owner)
}

type hexadecimal struct{}

func (hexadecimal) Encode(n int64) ([]byte, error) { return strconv.AppendInt(nil, n, 16), nil }
func (hexadecimal) Decode(b []byte) (int64, error) { return strconv.ParseInt(string(b), 16, 64) }

func TestCodec(t *testing.T) {
	numbers := typed.New[int64](open(t, nil), hexadecimal{})
	_, err := numbers.Put(t.Context(), "k", 255)
	require.NoError(t, err)
	it, err := numbers.GetItem(t.Context(), "k")
	require.NoError(t, err)
	require.Equal(t, "ff", string(it.Item.Value))
	require.EqualValues(t, 255, it.Value)
}
