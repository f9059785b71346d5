//go:build peers || dragonboat

package main

import "slices"

// encodeEntry encodes a Raft log entry: the number of key-value pairs, the key length, and the pairs, which must
// all have the same size.
func encodeEntry(keys []string, values [][]byte) []byte {
	entry := append(make([]byte, 0, 2+len(keys)*(len(keys[0])+len(values[0]))), byte(len(keys)), byte(len(keys[0])))
	for i, key := range keys {
		entry = append(append(entry, key...), values[i]...)
	}
	return entry
}

// applyEntry stores the key-value pairs of a log entry in values. The stored values alias entry.
func applyEntry(values map[string][]byte, entry []byte) {
	count := int(entry[0])
	keyBytes := entry[1]
	pairs := entry[2:]
	for pair := range slices.Chunk(pairs, len(pairs)/count) {
		values[string(pair[:keyBytes])] = pair[keyBytes:]
	}
}
