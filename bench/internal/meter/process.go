package meter

import (
	"fmt"
	"os"
	"runtime"
	"strings"
)

// A Process is read by its id. Its readings are 0 once it has ended, and on other systems than Linux.
// Only the CPU time of Self is known on every Unix.
type Process int

// Self is this process.
var Self = Process(os.Getpid())

// Resident gives the bytes in memory, with mapped files.
func (p Process) Resident() uint64 { return p.readProcField("status", "VmRSS:") << 10 }

// Anonymous is Resident without mapped files.
func (p Process) Anonymous() uint64 { return p.readProcField("status", "RssAnon:") << 10 }

// Peak is the highest Resident since the start, or since ResetPeak.
func (p Process) Peak() uint64 { return p.readProcField("status", "VmHWM:") << 10 }

// ResetPeak lets Peak begin anew, where the system allows that.
func (p Process) ResetPeak() { _ = os.WriteFile(p.procPath("clear_refs"), []byte("5"), 0) }

// DeviceRead gives the bytes that the process has had read from devices.
func (p Process) DeviceRead() uint64 { return p.readProcField("io", "read_bytes:") }

// DeviceWritten counts the bytes of a page when it becomes dirty, and again after each write-back.
func (p Process) DeviceWritten() uint64 { return p.readProcField("io", "write_bytes:") }

// ReadCalls gives the number of system calls by which the process has read.
func (p Process) ReadCalls() uint64 { return p.readProcField("io", "syscr:") }

// ReadBytes gives what those calls have returned, from files and sockets alike.
func (p Process) ReadBytes() uint64 { return p.readProcField("io", "rchar:") }

// Descriptors gives the number of open files and sockets.
func (p Process) Descriptors() int {
	all, _ := os.ReadDir(p.procPath("fd"))
	return len(all)
}

// Mallocs gives the number of objects that this process has allocated.
func Mallocs() uint64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return m.Mallocs
}

func (p Process) procPath(name string) string { return fmt.Sprintf("/proc/%d/%s", p, name) }

// readProcField gives the number after a label in one of the process's files.
func (p Process) readProcField(file, label string) (n uint64) {
	text, _ := os.ReadFile(p.procPath(file))
	_, rest, _ := strings.Cut(string(text), label)
	_, _ = fmt.Sscan(rest, &n)
	return n
}
