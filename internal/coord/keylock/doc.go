// Package keylock orders the calls for one key within a node. Locks serializes the calls, and UpdateRetryQueues keeps one
// node's Updates from starving another node's. Neither type restricts what other nodes may do. The zero value of
// each is ready to use.
package keylock
