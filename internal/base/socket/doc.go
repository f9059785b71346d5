// Package socket reads and writes sockets with as little overhead as the platform allows.
//
//	writer_unix.go, writer_other.go  Writer, for non-blocking writes
//	socket_linux.go                  raw system calls that bypass the Go scheduler
//	socket_other.go, socket_unix.go  fallbacks that use ordinary system calls
//
// System calls on a non-blocking socket never wait, so on Linux this package makes them without notifying the Go
// runtime. That avoids two costs of an ordinary system call:
//   - The call wakes the runtime's monitor thread (sysmon), which then polls every 20 us.
//   - During a write, the kernel may switch to the receiving thread. The write then looks blocked, so sysmon hands
//     the writer's processor to another thread.
package socket
