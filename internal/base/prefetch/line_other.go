//go:build !amd64 && !arm64

package prefetch

import "unsafe"

func prefetchLineForRead(unsafe.Pointer) {}

func prefetchLineForWrite(unsafe.Pointer) {}
