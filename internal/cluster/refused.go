package cluster

import (
	"syscall"

	"example.com/kvstore/internal/base/errs"
)

// winsockRefused is WSAECONNREFUSED. Windows gives it in the place of ECONNREFUSED, and no other
// system has an error of this number.
const winsockRefused syscall.Errno = 10061

// nobodyListens reports whether a dial has reached the machine, and no process there has the port.
func nobodyListens(err error) bool { return errs.Is(err, syscall.ECONNREFUSED, winsockRefused) }
