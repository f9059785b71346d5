// Package socket reads and writes sockets with as little overhead as the platform allows.
//
//	writer_unix.go, writer_other.go  Writer, for non-blocking writes
//	socket_linux.go                  raw system calls that bypass the Go scheduler
//	socket_other.go, socket_unix.go  fallbacks that use ordinary system calls
//
// System calls on a non-blocking socket never wait, so on Linux this package does not notify the Go runtime of
// them. If notified, the runtime wakes its monitor thread, which then polls every 20 us and hands the processor to
// another thread whenever the kernel runs the receiver first.
package socket
