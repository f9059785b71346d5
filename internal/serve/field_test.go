package serve

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/vclock"
)

func setOfSize(elements int) crdt.Mutation {
	m := crdt.Mutation{Kind: crdt.MapKind, Field: crdt.Field{Name: "asked", Kind: crdt.SetKind}}
	for i := range elements {
		m.Add = append(m.Add, strconv.Itoa(i))
	}
	return m
}

func registerOfSize(name string, bytes int) crdt.Mutation {
	return crdt.Mutation{Kind: crdt.MapKind, Field: crdt.Field{Name: name, Kind: crdt.RegisterKind}, Value: make([]byte, bytes)}
}

func TestOnlyASmallPartOfAMapIsRebuilt(t *testing.T) {
	for _, c := range []struct {
		name        string
		asked       crdt.Mutation
		otherFields int
		reduced     bool
	}{
		{"small set among many fields", setOfSize(50), 1000, true},
		{"large set among many fields", setOfSize(5000), 1000, false},
		{"large set among few fields", setOfSize(5000), 2, false},
		{"small register among few fields", registerOfSize("asked", 10), 10, true},
		{"large register among many fields", registerOfSize("asked", 10_000), 1000, true},
		{"register that is most of the map", registerOfSize("asked", 100_000), 1000, false},
	} {
		fields := []crdt.Mutation{c.asked}
		for i := range c.otherFields {
			fields = append(fields, registerOfSize(strconv.Itoa(i), 50))
		}
		whole, err := crdt.State{}.ApplyToFields(fields, vclock.Dot{Stamp: 1})
		require.NoError(t, err)
		_, ok := reduceToField(whole.Append(nil), c.asked.Field)
		require.Equal(t, c.reduced, ok, c.name)
	}
}

func TestSmallMapIsSentWhole(t *testing.T) {
	for fieldCount, isSentWhole := range map[int]bool{10: true, 20: true, 100: false} {
		var fields []crdt.Mutation
		for i := range fieldCount {
			fields = append(fields, registerOfSize(strconv.Itoa(i), 50))
		}
		whole, err := crdt.State{}.ApplyToFields(fields, vclock.Dot{Stamp: 1})
		require.NoError(t, err)
		q := wire.Request{Op: wire.Get}
		q.Value = append([]byte(wire.FieldOf), byte(crdt.RegisterKind), '0')
		var p wire.Reply
		p.Item = wire.Item{Value: whole.Append(nil), Found: true}
		wholeBytes := len(p.Item.Value)
		maybeReduceToField(&q, &p)
		require.Equal(t, isSentWhole, len(p.Item.Value) == wholeBytes, "%d fields", fieldCount)
	}
}
