package main

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"slices"
)

// jsonPrefix precedes the seed of a JSON value, which is written as 16 hexadecimal digits.
const jsonPrefix = `{"id":"`

// jsonItems holds the objects from which JSON values are copied, each followed by a comma, and jsonOffsets holds
// their positions. Formatting each value would cost more than storing it.
var jsonItems, jsonOffsets = generateJSONItems()

func generateJSONItems() (items []byte, offsets []int) {
	rng := rand.New(rand.NewPCG(1, 2))
	states := []string{"ordered", "paid", "packed", "shipped", "delivered", "returned"}
	for len(items) < poolBytes {
		offsets = append(offsets, len(items))
		items = fmt.Appendf(items, `{"sku":"%08x","count":%d,"price":%.2f,"state":%q,"updated":%d},`,
			rng.Uint32(), 1+rng.IntN(20), 500*rng.Float64(), states[rng.IntN(len(states))], 1_700_000_000+rng.IntN(1e8))
	}
	return items, offsets
}

// generateJSON fills value deterministically with an order that has as many items as fit, followed by spaces. Its
// many short repetitions take much longer to compress than the single one of generateValue. The size must be from
// 64 bytes to a quarter of poolBytes.
func generateJSON(value []byte, number, seed uint64) {
	const suffix = "]}"
	check := mix(seed ^ mix(number))
	var id [headerBytes]byte
	binary.LittleEndian.PutUint64(id[:], seed)
	binary.LittleEndian.PutUint64(id[8:], check)
	text := append(value[:0], jsonPrefix...)
	text = hex.AppendEncode(text, id[:])
	text = append(text, `","items":[`...)

	offsets := jsonOffsets[check%uint64(len(jsonOffsets)/2):]
	beyond, _ := slices.BinarySearch(offsets, offsets[0]+len(value)-len(text)-len(suffix))
	if beyond > 1 {
		lastComma := offsets[beyond-1] - 1
		text = append(text, jsonItems[offsets[0]:lastComma]...)
	}
	text = append(text, suffix...)
	for i := len(text); i < len(value); i++ {
		value[i] = ' '
	}
}

// validJSON is like validValue, for the values of generateJSON.
func validJSON(value []byte, number uint64, size int, scratch []byte) bool {
	if len(value) != size {
		return false
	}
	var seed [8]byte
	_, err := hex.Decode(seed[:], value[len(jsonPrefix):][:2*len(seed)])
	if err != nil {
		return false
	}
	generateJSON(scratch[:size], number, binary.LittleEndian.Uint64(seed[:]))
	return string(scratch[:size]) == string(value)
}
