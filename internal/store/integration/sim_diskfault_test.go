//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestSimPassingDiskFault writes through a minute of a fault at all nodes. Refused writes match the sentinel for their
// cause, and a minute later the cluster serves again without a restart.
func TestSimPassingDiskFault(t *testing.T) {
	effort.SkipInQuickRun(t)
	isTable := func(op vfs.Op) bool { return strings.HasSuffix(op.Name, ".table") }
	for _, fault := range []struct {
		name    string
		hits    func(vfs.Op) bool
		errno   syscall.Errno
		refusal error
	}{
		{"reads", func(op vfs.Op) bool { return op.Kind == vfs.OpRead }, syscall.EIO, kvstore.ErrReadOnly},
		{"creates", func(op vfs.Op) bool { return op.Kind == vfs.OpCreate }, syscall.EACCES, kvstore.ErrReadOnly},
		{"table syncs", func(op vfs.Op) bool { return op.Kind.Syncs() && isTable(op) }, syscall.EIO, kvstore.ErrReadOnly},
		{"quota", func(op vfs.Op) bool { return op.Kind == vfs.OpCreate || op.Kind == vfs.OpAllocate }, syscall.EDQUOT, kvstore.ErrNoSpace},
	} {
		for _, nodes := range []int{1, 3} {
			t.Run(fmt.Sprint(fault.name, " at ", nodes), func(t *testing.T) {
				var broken atomic.Bool
				o := &kvtest.Options{Nodes: nodes, Stall: 2 * time.Minute, Configure: func(_ int, o *kvstore.Options) {
					o.MemoryBytes = 1 << 20
					o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
						if broken.Load() && fault.hits(op) {
							return fault.errno
						}
						return nil
					})
				}}
				sim.Run(t, 1, o, func(c *kvtest.Cluster) {
					sim.AwaitMembers(c, nodes)
					c.Settle()
					db := c.Node(0).DB()
					random := rand.NewChaCha8([32]byte{})
					acked := map[string][]byte{}
					put := func(key string) error {
						value := make([]byte, 8000)
						random.Read(value)
						_, err := db.Put(ctx, key, value)
						if err == nil {
							acked[key] = value
						}
						return err
					}
					broken.Store(true)
					var refusal error
					for i := range 300 {
						if err := put(fmt.Sprint("during", i)); err != nil {
							refusal = err
						}
						time.Sleep(200 * time.Millisecond)
					}
					if fault.name != "reads" || refusal != nil { // Failed reads stop writes only once compactions are far behind.
						require.ErrorIs(c.T, refusal, fault.refusal)
						require.NotContains(c.T, refusal.Error(), "failed sync")
						if nodes == 1 {
							require.ErrorContains(c.T, refusal, fault.errno.Error())
						}
					}
					broken.Store(false)
					time.Sleep(time.Minute)
					for _, n := range c.Nodes() {
						require.NoError(c.T, n.DB().Health(ctx))
					}
					for i := range 30 {
						require.NoError(c.T, put(fmt.Sprint("after", i)))
					}
					for key, value := range acked {
						it, err := db.Get(ctx, key)
						require.NoError(c.T, err)
						require.Equal(c.T, value, it.Value)
					}
				})
			})
		}
	}
}

// TestSimCleanUpJob deletes the log or the manifest at all nodes. They lose nothing, whether they are stopped at once
// or crash a little later.
func TestSimCleanUpJob(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, suffix := range []string{".log", "manifest"} {
		for _, nodes := range []int{1, 3} {
			for _, crash := range []bool{false, true} {
				t.Run(fmt.Sprint(suffix, " at ", nodes, ", crash ", crash), func(t *testing.T) {
					sim.Run(t, 1, &kvtest.Options{Nodes: nodes}, func(c *kvtest.Cluster) {
						sim.AwaitMembers(c, nodes)
						c.Settle()
						sim.PutTestValue(c, 0, "before", 1)
						dir := probe.DataDir("/node")
						for _, n := range c.Nodes() {
							names, err := n.Disk().List(dir)
							require.NoError(c.T, err)
							for _, name := range names {
								if strings.HasSuffix(name, suffix) {
									require.NoError(c.T, n.Disk().Remove(dir+"/"+name))
								}
							}
							require.NoError(c.T, n.Disk().SyncDir(dir))
						}
						sim.PutTestValue(c, 0, "after", 2)
						if crash {
							time.Sleep(6 * time.Second)
						}
						for i, n := range c.Nodes() {
							if crash {
								require.ErrorContains(c.T, probe.Store(n.DB()).Disk.Report().LostFile, suffix+" was deleted")
								c.Crash(i)
							} else {
								c.Stop(i)
							}
						}
						for i := range nodes {
							c.Restart(i)
						}
						c.Ready()
						require.Zero(c.T, sim.CountIncompletePartitions(c))
						sim.RequireTestValue(c, 0, "before", 1)
						sim.RequireTestValue(c, 0, "after", 2)
					})
				})
			}
		}
	}
}
