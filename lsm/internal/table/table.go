// Package table reads and writes the engine's sorted files: records in (token,
// key) order, in compressed blocks of about 4 KiB.
//
//	header | block block ... | filter | index | properties | footer
//
// Tokens are hashes and evenly distributed, which speeds up both steps of a lookup. The index interpolates a
// token's approximate block. Each block stores 16 bits of every token in a column of slots, so keys are compared
// only when slots are equal. Both steps end in a binary search, so gaps, clusters and adversarial keys cost only a
// few more comparisons.
//
// Looking up an existing key reads one block, and the Bloom filter rules out most absent keys. If the index is not
// in memory, one index page is read first. If the filter is not in memory, absent keys need these reads too.
//
// Every byte of a file is covered by a checksum that includes the file number and offset. A read therefore returns
// either what was written, or an error that names the corrupt file and offset (invariant I8). See lsm/FORMAT.md for
// the encoding.
package table
