//go:build linux || darwin

package main

import (
	"os"
	"syscall"
	"unsafe"
)

// canFreeze says that freeze works on this system.
const canFreeze = true

// freeze stops the child where it is, as a long pause of its machine would.
func (p *process) freeze() error { return p.cmd.Process.Signal(syscall.SIGSTOP) }

// thaw lets a frozen child go on. It does nothing to one that runs.
func (p *process) thaw() error { return p.cmd.Process.Signal(syscall.SIGCONT) }

// terminalSize gives the columns and lines of the terminal f.
func terminalSize(f *os.File) (width, height int) {
	var size struct{ lines, columns, _, _ uint16 }
	_, _, errno := syscall.Syscall(syscall.SYS_IOCTL, f.Fd(), syscall.TIOCGWINSZ, uintptr(unsafe.Pointer(&size)))
	if errno != 0 || size.columns == 0 || size.lines == 0 {
		return defaultWidth, defaultHeight
	}
	return int(size.columns), int(size.lines)
}
