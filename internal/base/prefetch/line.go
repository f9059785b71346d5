//go:build amd64 || arm64

package prefetch

import "unsafe"

//go:noescape
func prefetchLineForRead(p unsafe.Pointer)

//go:noescape
func prefetchLineForWrite(p unsafe.Pointer)
