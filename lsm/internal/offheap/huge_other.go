//go:build unix && !linux && !race

package offheap

func preferHugePages([]byte, bool) {}

func preferSmallPages([]byte) {}

func prefault([]byte) {}
