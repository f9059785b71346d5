//go:build system || invariants

package soak

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"runtime/metrics"
	"testing"
	"time"

	"example.com/kvstore"
)

// nodeVariable in the environment makes the test's binary a node. It holds settings as JSON.
const nodeVariable = "KVSTORE_TEST_NODE"

// archiveKeep is short, so that the bucket's size levels off in the first half hour.
const archiveKeep = 5 * time.Minute

type settings struct {
	ID, Dir, Addr, BucketDir string
	Seeds                    []string
}

// A report is a node's answer to each line of its input.
type report struct {
	HeapMB, ResidentMB      float64
	Goroutines, Descriptors int
	// These are the main parts of the resident memory. RuntimeMB is all that the Go runtime holds, including the
	// heap. ProgramMB is the resident part of the executable.
	MemtablesMB, CacheMB, RuntimeMB, ProgramMB float64
	tally
}

func TestMain(m *testing.M) {
	encoded := os.Getenv(nodeVariable)
	if encoded == "" {
		os.Exit(m.Run())
	}
	if err := serve(encoded); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// serve runs a node and its load until standard input closes, which also happens if the test dies.
func serve(encoded string) (err error) {
	var s settings
	if err := json.Unmarshal([]byte(encoded), &s); err != nil {
		return err
	}
	db, err := kvstore.Open(s.Dir, &kvstore.Options{
		NodeID: s.ID, Listen: s.Addr, Seeds: s.Seeds, Expect: len(s.Seeds),
		Logger: slog.New(slog.NewTextHandler(os.Stderr, nil)),
		Archive: &kvstore.Archive{
			Bucket: kvstore.DirBucket(s.BucketDir), Keep: archiveKeep,
			Keys: [][]byte{[]byte("q3Zk8vN1xR7tB5mW0cJ4hL9sD2fG6yPaUe")},
		},
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	if err := db.Ready(ctx); err != nil {
		return err
	}

	l := startLoad(db, s.ID)
	defer l.stop()
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		rep, err := measureProcess(db)
		if err != nil {
			return err
		}
		rep.tally = l.takeTally()
		if err := json.NewEncoder(os.Stdout).Encode(rep); err != nil {
			return err
		}
	}
	return nil
}

// measureProcess reports the process's resource use. The heap size is from the last garbage collection, because
// forcing a collection would change the resident memory.
func measureProcess(db *kvstore.DB) (report, error) {
	open, openErr := os.ReadDir("/proc/self/fd")
	statm, statmErr := os.ReadFile("/proc/self/statm")
	var mappedPages, residentPages, filePages float64
	_, scanErr := fmt.Sscan(string(statm), &mappedPages, &residentPages, &filePages)
	engine := db.Metrics().Engine
	return report{
		HeapMB:      runtimeMetricMB("/gc/heap/live:bytes"),
		ResidentMB:  residentPages * float64(os.Getpagesize()) / 1e6,
		Goroutines:  runtime.NumGoroutine(),
		Descriptors: len(open),
		MemtablesMB: float64(engine.MemtableBytes+engine.IdleMemoryBytes) / 1e6,
		CacheMB:     float64(engine.CacheBytes) / 1e6,
		RuntimeMB:   runtimeMetricMB("/memory/classes/total:bytes") - runtimeMetricMB("/memory/classes/heap/released:bytes"),
		ProgramMB:   filePages * float64(os.Getpagesize()) / 1e6,
	}, errors.Join(openErr, statmErr, scanErr)
}

func runtimeMetricMB(name string) float64 {
	samples := []metrics.Sample{{Name: name}}
	metrics.Read(samples)
	return float64(samples[0].Value.Uint64()) / 1e6
}
