package main

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"time"

	"example.com/kvstore"
)

// These trials copy a replica in a busy program, in which one caller goes on writing. Their yardstick is
// the same work in an idle program.

// timeUnderLoad gives how long work takes.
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

// restoreReplica starts one of three nodes again with an empty directory, and waits until it has its data.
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

// isFullyReplicated reports whether no member lacks data, as far as a node knows.
func isFullyReplicated(db *kvstore.DB) bool {
	status, err := db.Status(context.Background())
	exitOnError(err)
	lacks := func(m kvstore.MemberStatus) bool { return m.Lacking > 0 || m.Silent }
	return status.Change == nil && !slices.ContainsFunc(status.Members, lacks)
}

// handOver has one of four nodes leave. It holds three quarters of the keys.
func handOver(j job) []figure {
	c := openCluster(j.Dir, 4)
	defer c.close()
	fill(c, j.MovedKeys*4/3, 256)
	return timeUnderLoad(j, c, func() { exitOnError(c[3].Leave(context.Background())) })
}
