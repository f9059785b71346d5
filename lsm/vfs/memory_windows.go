package vfs

import (
	"unsafe"

	"golang.org/x/sys/windows"
)

var globalMemoryStatus = windows.NewLazySystemDLL("kernel32.dll").NewProc("GlobalMemoryStatusEx")

// A memoryStatus is the MEMORYSTATUSEX of Windows.
type memoryStatus struct {
	length        uint32
	_             uint32
	totalPhysical uint64
	_             [6]uint64
}

// memoryBytes returns the machine's physical memory, or 0 if it is unknown.
func memoryBytes() int64 {
	s := memoryStatus{length: uint32(unsafe.Sizeof(memoryStatus{}))}
	succeeded, _, _ := globalMemoryStatus.Call(uintptr(unsafe.Pointer(&s)))
	if succeeded == 0 {
		return 0
	}
	return int64(s.totalPhysical)
}
