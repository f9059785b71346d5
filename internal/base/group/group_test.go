package group

import (
	"encoding/binary"
	"encoding/hex"
	"math"
	"strings"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/ring"
)

// Stored data has these bytes. If this test fails, the code is wrong.
func TestLayoutIsFinal(t *testing.T) {
	for _, c := range []struct{ group, name, key string }{
		{"", "", "ffef46db370002028add853bc207bb2a"},
		{"flags", "dark-mode", "ff699b297105666c6167736461726b2d6d6f64650c0c0c0c0c0c0c0c0c0c0c0cba8f2cbad9cfb8e2"},
		{"sessions/ann", "phone", "ff23b164340c73657373696f6e732f616e6e70686f6e6509090909090909090903b8ef04bb3cf0be"},
		{"g", "0123456789", "ff03f412040167303132333435363738390f0f0f0f0f0f0f0f0f0f0f0f0f0f0f36c77bc8c04e183f"}, // the shorter padding would make it 32 bytes
		{"\xff\x00", "\x01\x01", "ff232a32cf02ff000101060606060606830425e2dd488f83"},
		{strings.Repeat("g", 128), "n", "fff8ac650f8001" + strings.Repeat("67", 128) + "6e080808080808080880becde0de820c71"},
	} {
		assert.Equal(t, c.key, hex.EncodeToString([]byte(Key(c.group, c.name))), "%q in %q", c.name, c.group)
	}
}

func TestKeysOfAllLengthsLieInTheirGroup(t *testing.T) {
	for g := range 201 {
		group := strings.Repeat("\x03", g)
		prefix := Prefix(group)
		lo, hi := TokenRange(prefix)
		require.EqualValues(t, uint64(math.MaxUint32), hi-lo)
		for n := range 201 {
			name := strings.Repeat("\x02", n)
			key := Key(group, name)
			gotGroup, gotName, ok := Split(key)
			if token := ring.Token(key); token < lo || token > hi || !strings.HasPrefix(key, prefix) || !ok || gotGroup != group || gotName != name {
				t.Fatalf("a group of %d and a name of %d bytes: key %x has token %x outside of %x, or is split wrongly", g, n, key, token, lo)
			}
		}
	}
}

func TestWhatOnlyLooksLikeAGroup(t *testing.T) {
	key, prefix := Key("flags", "a"), Prefix("flags")
	others := []string{"", "flags", "\xff", "\xff\x00\x00\x00\x00\x00", key + "x", key + key, "\xff\x00\x00\x00\x00" + strings.Repeat("\xff", 40)}
	for i := range len(key) {
		changed := []byte(key)
		changed[i] ^= 1
		others = append(others, key[:i], string(changed), string(changed[:max(i+1, len(prefix))]))
	}
	for _, other := range others {
		_, _, ok := Split(other)
		assert.False(t, ok, "%q", other)
		if lo, hi := TokenRange(other); other != prefix {
			assert.Equal(t, [2]uint64{0, math.MaxUint64}, [2]uint64{lo, hi}, "%q", other)
		}
	}
}

// These keys are steered into their range, so that only their layout is at fault.
func TestSteeringAloneMakesNoKey(t *testing.T) {
	steered := func(unsteered string) string {
		from := xxhash.Sum64String(unsteered + strings.Repeat("\x00", wordBytes))
		return string(binary.LittleEndian.AppendUint64([]byte(unsteered), suffixForHash(from, decodeTokenRangeStart(unsteered)|from&math.MaxUint32)))
	}
	head := Prefix("flags")[:rangeEnd]
	require.Equal(t, Key("flags", "a"), steered(head+"\x05flagsa\x04\x04\x04\x04"))
	for why, key := range map[string]string{
		"another group's range": head + "\x05usersa\x04\x04\x04\x04",
		"a longer length":       head + "\x85\x00flagsa\x03\x03\x03",
		"mixed padding":         head + "\x05flagsa\x04\x00\x04\x04",
		"no padding":            head + "\x05flagsabcd\x00",
		"needless padding":      head + "\x05flags" + strings.Repeat("a", 20) + strings.Repeat("\x09", 9),
	} {
		_, _, ok := Split(steered(key))
		assert.False(t, ok, why)
	}
}

func TestQuote(t *testing.T) {
	assert.Equal(t, `"phone" of group "sessions/ann"`, Quote(Key("sessions/ann", "phone")))
	assert.Equal(t, `"cart"`, Quote("cart"))
}

func FuzzSplit(f *testing.F) {
	f.Add(Key("flags", "a"))
	f.Fuzz(func(t *testing.T, key string) {
		if group, name, ok := Split(key); ok {
			require.Equal(t, key, Key(group, name))
		}
	})
}
