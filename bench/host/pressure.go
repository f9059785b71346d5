package main

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"time"

	"example.com/kvstore"
)

// The trials in this file copy a replica's data in a CPU-bound program while one caller keeps writing. Their
// baseline is the same work in an idle program.

// timeUnderLoad measures how long work takes while a background caller writes. Except in the baseline run, it also
// keeps all CPUs busy.
func timeUnderLoad(j job, c cluster, work func()) []figure {
	if !j.Yardstick {
		defer keepBusy()()
	}
	done := make(chan struct{})
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for tick := time.Tick(10 * time.Millisecond); ; {
			select {
			case <-tick:
				c.put(key(0), randomValue())
			case <-done:
				return
			}
		}
	}()
	began := time.Now()
	work()
	took := time.Since(began)
	close(done)
	<-stopped
	return []figure{{Unit: "s", Value: took.Seconds()}}
}

// restoreReplica restarts one of three nodes with an empty directory, and measures how long the node takes to
// rebuild its data.
func restoreReplica(j job) []figure {
	c := openCluster(j.Dir, 3)
	defer c.close()
	fill(c, j.MovedKeys, 256)
	exitOnError(c[2].Close())
	exitOnError(os.RemoveAll(filepath.Join(j.Dir, nodeName(2))))
	return timeUnderLoad(j, c, func() {
		c[2] = c.start(j.Dir, 2)
		exitOnError(c[2].Ready(context.Background()))
		for !isFullyReplicated(c[2]) {
			time.Sleep(20 * time.Millisecond)
		}
	})
}

// isFullyReplicated reports whether db sees every member responding and holding all its data, with no membership
// change in progress.
func isFullyReplicated(db *kvstore.DB) bool {
	status, err := db.Status(context.Background())
	exitOnError(err)
	lacks := func(m kvstore.MemberStatus) bool { return m.Lacking > 0 || m.Silent }
	return status.Change == nil && !slices.ContainsFunc(status.Members, lacks)
}

// handOver measures how long one of four nodes takes to leave the cluster. That node holds three quarters of the
// keys.
func handOver(j job) []figure {
	c := openCluster(j.Dir, 4)
	defer c.close()
	fill(c, j.MovedKeys*4/3, 256)
	return timeUnderLoad(j, c, func() { exitOnError(c[3].Leave(context.Background())) })
}
