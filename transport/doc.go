// Package transport carries multiplexed messages between nodes. It uses bounded memory, and needs no goroutine,
// timer or allocation per call.
//
// The package has two layers. The lower layer is the pluggable [Transport], which moves opaque messages over
// connections. [Stream] is the production implementation: it sends frames over TCP, TLS or any other byte stream,
// as specified in PROTOCOL.md. [Network] is an in-memory implementation for tests, which delays, drops, duplicates
// and reorders messages according to a seed. A Stream for another kind of socket takes about ten lines, and a new
// Transport about seventy. Package transporttest checks an implementation for conformance.
//
// The upper layer is the [Mux], which works over any Transport. It provides calls with replies and deadlines, and
// one-way messages. It keeps one connection per direction and pair of nodes (and a second one for large messages,
// see Peer.Bulk), and redials a lost connection until the peer is closed.
//
// Throughput comes from batching. Requests are appended to a buffer that a writer goroutine writes as a whole, so
// concurrent requests share one system call. The connection's reader handles requests sequentially and sends the
// replies of a batch together. Handlers, completions and writes that run on a reader must therefore not block.
//
// Every queue of a connection has a size limit. A message that does not fit is refused immediately with [ErrBusy],
// so a sender never waits for a slow peer.
package transport
