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

// underPressure gives how long work takes.
func underPressure(j job, c cluster, work func()) []figure {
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
				c.put(key(0), value())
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
	check(c[2].Close())
	check(os.RemoveAll(filepath.Join(j.Dir, nodeName(2))))
	return underPressure(j, c, func() {
		c[2] = c.start(j.Dir, 2)
		check(c[2].Ready(context.Background()))
		for !isWhole(c[2]) {
			time.Sleep(20 * time.Millisecond)
		}
	})
}

// isWhole reports whether no member lacks data, as far as a node knows.
func isWhole(db *kvstore.DB) bool {
	status, err := db.Status(context.Background())
	check(err)
	lacks := func(m kvstore.MemberStatus) bool { return m.Lacking > 0 || m.Silent }
	return status.Change == nil && !slices.ContainsFunc(status.Members, lacks)
}

// handOver has one of four nodes leave. It holds three quarters of the keys.
func handOver(j job) []figure {
	c := openCluster(j.Dir, 4)
	defer c.close()
	fill(c, j.MovedKeys*4/3, 256)
	return underPressure(j, c, func() { check(c[3].Leave(context.Background())) })
}
