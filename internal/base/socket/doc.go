// Package socket reads and writes sockets with as little overhead as the platform allows.
//
//	writer_unix.go, writer_other.go  Writer, for non-blocking writes
//	socket_linux.go                  raw system calls that bypass the Go scheduler
//	socket_other.go, socket_unix.go  fallbacks that use ordinary system calls
//
// System calls on a non-blocking socket never wait, so on Linux this package makes them without notifying the Go
// runtime. An ordinary system call wakes the runtime's monitor thread (sysmon), which then polls every 20 us. If
// the kernel runs the message's receiver before it returns to the sender, sysmon also hands the sender's processor
// to another thread.
package socket
