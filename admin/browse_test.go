package admin

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/report"
	"example.com/kvstore/ring"
)

func TestBrowsingWithThreeOfFiveNodesDown(t *testing.T) {
	for name, test := range map[string]struct {
		restarted []int
		// readable lists the members whose replicas n0 can read.
		readable []string
	}{
		"no restart":             {nil, []string{"n0", "n1"}},
		"this node restarted":    {[]int{0}, []string{"n0", "n1"}},
		"both nodes restarted":   {[]int{0, 1}, []string{"n0", "n1"}},
		"another node restarted": {[]int{1}, []string{"n0"}},
	} {
		t.Run(name, func(t *testing.T) {
			withProbes(t, kvtest.Options{Nodes: 5}, func(c probed) {
				r := c.Node(0).DB().Ring()
				isReadable := func(partition int) bool {
					return slices.ContainsFunc(r.Owners(partition), func(i int32) bool { return slices.Contains(test.readable, r.Nodes()[i].ID) })
				}
				var want []string
				for i := range 130 {
					key := fmt.Sprint("key", i)
					_, err := c.Node(0).DB().Put(ctx, key, []byte("value"), kvstore.All)
					require.NoError(c.T, err)
					if isReadable(r.Partition(ring.Token(key))) {
						want = append(want, urlQueryForKey(key))
					}
				}
				require.Less(c.T, len(want), 130)
				coverage := 0.0
				for p := range r.Partitions() {
					if isReadable(p) {
						coverage += 1 / float64(r.Partitions())
					}
				}

				for _, i := range slices.Concat([]int{2, 3, 4}, test.restarted) {
					c.Stop(i)
				}
				for _, i := range test.restarted {
					c.Restart(i)
				}
				time.Sleep(time.Minute)
				db := c.Node(0).DB()
				h := Handler(db, &Options{Keys: &Credentials{}})
				var got []string
				lowest := 1.0
				for next := "browse="; next != ""; {
					page := ask[keyListPage](c.T, h, "keys?"+next)
					require.Less(c.T, page.Coverage, 1.0)
					lowest = min(lowest, page.Coverage)
					for _, it := range page.Items {
						got = append(got, it.Query)
					}
					next = page.Next
				}
				require.ElementsMatch(c.T, want, got)
				// A page learns that a running member is not ready only if it needs that member.
				require.InDelta(c.T, coverage, lowest, 1e-9)

				for _, query := range got {
					j := ask[keyDetails](c.T, h, "key?"+query)
					require.Equal(c.T, slices.Contains(test.restarted, 0), j.Stranded)
					for _, held := range j.Copies {
						if slices.Contains(test.readable, held.Node) {
							require.Equal(c.T, new(report.Text("value")), held.Item.Value, held.Error)
						}
					}
				}

				for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum} {
					var last error
					for _, err := range db.Scan(ctx, level) {
						last = err
					}
					require.Error(c.T, last, "a scan at %v must not skip partitions", level)
				}
				for i := 2; i < 5; i++ {
					c.Restart(i)
				}
				c.Ready()
				time.Sleep(time.Minute)
				require.Equal(c.T, 1.0, ask[keyListPage](c.T, h, "keys").Coverage)
			})
		})
	}
}
