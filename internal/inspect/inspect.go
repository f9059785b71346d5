package inspect

import (
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/repair"
	"example.com/kvstore/internal/repair/hints"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// An Inspector asks the other members about their state, and answers for this one.
type Inspector struct {
	life    *run.Life
	store   *store.Store
	cluster *cluster.Cluster
	hints   *hints.Hints
	repair  *repair.Repair
	gauges  Gauges
	grants  func() uint64 // gives their sum
	started time.Time

	services sync.Map // addresses by name
	census   atomic.Pointer[census]
}

// New registers the handlers.
func New(life *run.Life, st *store.Store, cl *cluster.Cluster, hi *hints.Hints, re *repair.Repair, g Gauges, grants func() uint64) *Inspector {
	in := &Inspector{life: life, store: st, cluster: cl, hints: hi, repair: re, gauges: g, grants: grants, started: run.Now()}
	cl.HandleAll(replica.OpCondition, in.ownCondition)
	cl.HandleAll(replica.OpExplain, in.ownExplanation)
	cl.HandleAll(replica.OpLoad, in.ownUsage)
	cl.HandleAll(replica.OpService, in.ownService)
	cl.HandleAll(opLinks, in.tellLinks)
	return in
}
