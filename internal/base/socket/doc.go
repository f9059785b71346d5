// Package socket reads and writes connections at the least cost that the platform allows.
//
//	writer_unix.go, writer_other.go  Writer, for writes that never wait
//	socket_linux.go                  NewReader and the write of a Writer, past the runtime
//	socket_other.go, socket_unix.go  the same by ordinary calls
//
// Reads and writes of a socket never wait, so on Linux the runtime is not told of them. Told, it wakes
// its monitor thread, which then polls every 20 us and hands the processor to another thread
// whenever the kernel runs the receiver first.
package socket
