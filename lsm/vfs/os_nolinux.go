//go:build !linux

package vfs

// syncData does a full sync, because this platform has no cheaper call that is equally safe.
func (f *osFile) syncData() error { return f.file.Sync() }

// WriteBack does nothing on this platform.
func (f *osFile) WriteBack(int64, int64) {}

// ReadAhead does nothing on this platform.
func (f *osFile) ReadAhead(int64, int64) {}

func (f *osFile) allocate(off, n int64) error { return f.writeZeros(off + n) }

func (f *osFile) tryReadFromPageCache([]byte, int64) bool { return false }

// A directWriter is empty, since all writes go through the system's cache here.
type directWriter struct{}

func (*directWriter) close() {}
