// Package merkle uses Merkle trees to find the records that differ between two replicas of a token range. The bytes
// exchanged are proportional to the difference.
//
// Records are ordered by (token, key). Tokens are hashes of keys and evenly distributed, so the tree has a fixed
// shape. The range is split into four parts recursively, until the leaves of the larger replica hold 1 to 4 records
// on average ([NewShape]). A [Builder] builds the tree in one pass over the records. A leaf is the digest of its
// records' (token, digest) pairs in order. An inner node is the digest of its children.
//
//	level 0                      root
//	             ┌────────────┬───┴────────┬────────────┐
//	level 1      ·            ·            ×            ·          × differs
//	                     ┌──────┬──────────┼──────┐
//	level 2              ·      ·          ×      ·
//	tokens   lo ├──┬──┬──┬──┤──┬──┬──┬──┤──┬──╳──┬──┤──┬──┬──┬──┤ hi
//	                                          └ leaf: (token, digest) (token, digest) ...
//
// A digest is 128 bits of SHA-256. It covers a record's logical content, not its bytes on disk. A leaf hashes the
// concatenation of its records, so an attacker cannot choose records that cancel out, which is possible when
// digests are added or XORed. Equal roots mean equal records.
//
// One side sends requests ([Diff]) and the other answers them ([Tree.Answer]). Neither does any I/O; messages are
// byte slices. The requester descends from the root into the nodes that differ, fetches the record lists of the
// differing leaves, and reports each [Difference]. Messages carry short digests, which are 8 bytes long and depend
// on a [Salt].
//
// Many keys with the same token, perhaps chosen by an attacker, make a leaf that cannot
// be split by token. Above [MaxEntries] records it is split into [Slices] by the
// records' salted digests, which cannot be predicted. Slices whose digests differ are
// listed, or split again.
//
// # Bytes
//
// Suppose that a tree has n records in 4^D leaves, and that k random records differ. At level l, the expected
// number of differing nodes is E(l) = 4^l·(1 - (1 - 4^-l)^k), or about min(4^l, k). The costs are:
//   - A differing inner node takes 1 to 3 bytes to request, and 4·8 bytes for its children's digests.
//   - A differing leaf lists 1 + n/4^D records of 8 + w bytes each, where w bytes distinguish the tokens in a leaf.
//   - Each request has a 36-byte header.
//
// The total number of bytes is:
//
//	16 + Σ(l<D) E(l)·34 + E(D)·(2 + (1 + n/4^D)·(8+w)) + 36·requests
//
// That is about k·(34·(D - log4 k) + 70). TestFigures measures the following for n = 1,000,000, where D = 9 and
// w = 6. The rows in which more than 1% of the records differ need KVTEST_SIZE=torture.
//
//	differ      requests       bytes   a difference
//	      0            0          16
//	      1           10         728            728
//	     10           10       3,518            352
//	    100           10      25,884            259
//	  1,000           10     197,307            197
//	 10,000           15   1,402,498            140
//	100,000           45   7,992,399             80
//	    all           90  17,399,848             17
//
// If the same records are split into 4096 partitions with one tree each, finding 10 differences takes 69 kB, of
// which the roots are 64 KiB. If a million keys share one token, finding 10 differences takes 103 kB in 11
// requests.
//
// # Snapshots
//
// A tree describes one snapshot. The [Reader] that lists leaves must read the same
// snapshot, or the comparison reports false differences and misses real ones.
//
// The package transfers no records and does not update trees in place. It trusts a peer
// to answer truthfully, but validates and bounds every message ([MaxRequestBytes],
// [MaxReplyBytes]). The caller must limit the number of requests in a comparison.
package merkle
