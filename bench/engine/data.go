package main

import (
	"encoding/binary"
	"encoding/hex"
	"math/rand/v2"
)

const (
	keyBytes  = 16
	keyOffset = 0x9e3779b97f4a7c15
	// headerBytes is the size of a value's header, which holds a seed and a hash of the seed and key.
	headerBytes = 16
	// absentKeys is the start of the range of key numbers that are never written.
	absentKeys = 1 << 62
	// poolBytes is the size of randomPool.
	poolBytes = 1 << 20
)

// randomPool holds the random bytes from which values are copied. It is identical in every process, so a value
// depends only on its key, seed and size.
var randomPool = func() []byte {
	p := make([]byte, poolBytes)
	src := rand.NewChaCha8([32]byte{1})
	src.Read(p)
	return p
}()

// mix is a bijection that scatters its argument (the finalizer of MurmurHash3).
func mix(x uint64) uint64 {
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	x *= 0xc4ceb9fe1a85ec53
	return x ^ x>>33
}

// encodeKey writes the key for number into key, as 16 hexadecimal digits. Different numbers have different keys,
// and consecutive numbers are far apart in key order.
func encodeKey(key []byte, number uint64) {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], mix(number+keyOffset))
	hex.Encode(key, b[:])
}

// generateValue fills value deterministically from a key number and a seed. The first half is random and the second
// half repeats it, so the value compresses by about 50%.
func generateValue(value []byte, number, seed uint64) {
	check := mix(seed ^ mix(number))
	half := (len(value) + 1) / 2
	binary.LittleEndian.PutUint64(value, seed)
	binary.LittleEndian.PutUint64(value[8:], check)
	body := value[headerBytes:half]
	copy(body, randomPool[check%uint64(poolBytes-len(body)):])
	copy(value[half:], value)
}

// validValue reports whether generateValue could have produced value for the key number. It regenerates the value
// in scratch and compares every byte.
func validValue(value []byte, number uint64, size int, scratch []byte) bool {
	if len(value) != size {
		return false
	}
	generateValue(scratch[:size], number, binary.LittleEndian.Uint64(value))
	return string(scratch[:size]) == string(value)
}
