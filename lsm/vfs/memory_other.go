//go:build !linux && !darwin && !windows

package vfs

func memoryBytes() int64 { return 0 }
