// Package transport carries messages between nodes: bounded, multiplexed,
// without a goroutine, a timer or an allocation per call.
//
// It has two layers. A [Transport] moves opaque messages over connections; it is
// the plug. [Stream] is the real one: frames over TCP, TLS or any other byte
// stream, as PROTOCOL.md specifies. [Network] is the one for tests: a whole
// network in memory that delays, loses, duplicates and reorders messages as a
// seed says. Other sockets are a Stream of ten lines, and a Transport from
// nothing takes some seventy; package transporttest says whether it is right.
//
// On top, over every Transport alike, is the [Mux]: calls with replies and
// deadlines, one-way messages, one connection per direction and pair of nodes
// (and a second one for large messages, see Peer.Bulk),
// redialed for as long as it is wanted.
//
// Throughput comes from batching. Requests are appended to a buffer that a writer
// goroutine takes whole, so concurrent requests leave in one system call. The
// connection's reader handles requests sequentially and sends the replies of a batch
// together. Nothing that runs on a reader may therefore block: no handler, completion
// or write.
//
// A connection is a chain of bounded parts. What does not fit is refused at once
// with [ErrBusy]; nothing here waits for a slow peer.
package transport
