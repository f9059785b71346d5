package meter

import (
	"fmt"
	"os"
	"runtime"
	"strings"
)

// A Process is a process ID whose methods report resource usage. They return 0 after the process has exited, and on
// systems other than Linux. Only Self.CPU works on every Unix.
type Process int

// Self is this process.
var Self = Process(os.Getpid())

// Resident returns the resident memory in bytes, including mapped files.
func (p Process) Resident() uint64 { return p.readProcField("status", "VmRSS:") << 10 }

// Anonymous returns the resident memory in bytes, excluding mapped files.
func (p Process) Anonymous() uint64 { return p.readProcField("status", "RssAnon:") << 10 }

// Peak returns the highest resident memory since the process started or ResetPeak was called.
func (p Process) Peak() uint64 { return p.readProcField("status", "VmHWM:") << 10 }

// ResetPeak resets the value that Peak reports, if the system allows it.
func (p Process) ResetPeak() { _ = os.WriteFile(p.procPath("clear_refs"), []byte("5"), 0) }

// DeviceRead returns the number of bytes that the process has read from storage devices.
func (p Process) DeviceRead() uint64 { return p.readProcField("io", "read_bytes:") }

// DeviceWritten returns the number of bytes written to storage devices. A page counts each time it goes from clean
// to dirty.
func (p Process) DeviceWritten() uint64 { return p.readProcField("io", "write_bytes:") }

// ReadCalls returns the number of read system calls that the process has made.
func (p Process) ReadCalls() uint64 { return p.readProcField("io", "syscr:") }

// Descriptors returns the number of open files and sockets.
func (p Process) Descriptors() int {
	all, _ := os.ReadDir(p.procPath("fd"))
	return len(all)
}

// Mallocs returns the number of heap objects that this process has allocated.
func Mallocs() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.Mallocs
}

func (p Process) procPath(name string) string { return fmt.Sprintf("/proc/%d/%s", p, name) }

// readProcField returns the number that follows label in one of the process's /proc files.
func (p Process) readProcField(file, label string) (n uint64) {
	text, _ := os.ReadFile(p.procPath(file))
	_, rest, _ := strings.Cut(string(text), label)
	_, _ = fmt.Sscan(rest, &n)
	return n
}
