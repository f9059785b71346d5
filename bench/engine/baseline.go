package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// machineEngine is the engine name under which the raw disk baseline is reported.
const machineEngine = "machine"

const (
	// baselineSyncFileBytes is the size of the prewritten file in which synced writes are measured.
	baselineSyncFileBytes = 8 << 20
	// maxBaselineReadBytes limits the size of the file that is read sequentially.
	maxBaselineReadBytes = 256 << 20
)

// measureDiskBaseline measures the disk without an engine: synced overwrites of one block at a time, and a
// sequential read from the device. The read rate is in MiB/s.
func measureDiskBaseline(dir string, d time.Duration, size int64) ([]result, error) {
	name := filepath.Join(dir, "floor")
	defer os.Remove(name)
	f, err := os.OpenFile(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o644)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	syncs, err := measureRawSyncs(f, d)
	if err != nil {
		return nil, fmt.Errorf("floor: %w", err)
	}
	read, err := measureRawReads(f, size)
	if err != nil {
		return nil, fmt.Errorf("floor: %w", err)
	}
	return []result{syncs, read}, nil
}

func measureRawSyncs(f *os.File, d time.Duration) (result, error) {
	r := result{Workload: "floor/fdatasync", Engine: machineEngine}
	for off := int64(0); off < baselineSyncFileBytes; off += poolBytes {
		if _, err := f.WriteAt(randomPool, off); err != nil {
			return r, err
		}
	}
	if err := f.Sync(); err != nil {
		return r, err
	}
	var t meter.Histogram
	start := time.Now()
	for began := time.Duration(0); began < d; {
		off := int64(t.Count()) * 4096 % baselineSyncFileBytes
		if _, err := f.WriteAt(randomPool[:4096], off); err != nil {
			return r, err
		}
		if err := syncData(f); err != nil {
			return r, err
		}
		ended := time.Since(start)
		t.Add(ended - began)
		began = ended
	}
	r.Ops = t.Count()
	r.Seconds = time.Since(start).Seconds()
	r.OpsPerSecond = float64(r.Ops) / r.Seconds
	r.P50 = t.Micros(0.50)
	r.P99 = t.Micros(0.99)
	r.P999 = t.Micros(0.999)
	return r, nil
}

func measureRawReads(f *os.File, size int64) (result, error) {
	r := result{Workload: "floor/sequential-read MiB", Engine: machineEngine}
	for off := int64(0); off < size; off += poolBytes {
		if _, err := f.WriteAt(randomPool, off); err != nil {
			return r, err
		}
	}
	if err := evictFileFromCache(f.Name()); err != nil {
		return r, err
	}
	buf := make([]byte, 1<<20)
	start := time.Now()
	for off := int64(0); off < size; off += int64(len(buf)) {
		if _, err := f.ReadAt(buf, off); err != nil && !errors.Is(err, io.EOF) {
			return r, err
		}
	}
	r.Ops = uint64(size) >> 20
	r.Seconds = time.Since(start).Seconds()
	r.OpsPerSecond = float64(r.Ops) / r.Seconds
	return r, nil
}
