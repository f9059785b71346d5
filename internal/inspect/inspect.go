package inspect

import (
	"context"
	"math"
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

	services     sync.Map // addresses by name
	lastKeyCount atomic.Pointer[keyCountEstimate]
}

// New registers the handlers.
func New(life *run.Life, st *store.Store, cl *cluster.Cluster, hi *hints.Hints, re *repair.Repair, g Gauges, grants func() uint64) *Inspector {
	in := &Inspector{life: life, store: st, cluster: cl, hints: hi, repair: re, gauges: g, grants: grants, started: run.Now()}
	cl.HandleAll(replica.OpCondition, in.encodeCondition)
	cl.HandleAll(replica.OpExplain, in.encodeKeyReport)
	cl.HandleAll(replica.OpLoad, in.encodeUsage)
	cl.HandleAll(replica.OpService, in.encodeServiceAddr)
	cl.HandleAll(opLinks, in.encodeLinks)
	return in
}

// serviceTimeout is how long a member may take to tell the address of a service.
const serviceTimeout = 500 * time.Millisecond

// Announce sets the address of one of this node's services; "" is none.
func (in *Inspector) Announce(service, addr string) {
	if addr == "" {
		in.services.Delete(service)
	} else {
		in.services.Store(service, addr)
	}
}

func (in *Inspector) encodeServiceAddr(_ *cluster.View, service []byte) []byte {
	head := in.store.Head(replica.OK)
	value, _ := in.services.Load(string(service))
	addr, _ := value.(string)
	return append(head.AppendHead(nil), addr...)
}

// Services gives the addresses of a service, by the ids of the members that tell one.
func (in *Inspector) Services(ctx context.Context, service string) (map[string]string, error) {
	v := in.cluster.View()
	if v == nil || v.Self < 0 {
		return nil, in.cluster.NotReady()
	}
	own := make(chan cluster.Answer, 1)
	own <- cluster.Answer{Body: in.encodeServiceAddr(v, []byte(service))}
	addrs := map[string]string{}
	for i, a := range in.cluster.AskAll(v, replica.OpService, []byte(service), own, run.Now().Add(serviceTimeout))(ctx) {
		if _, addr, err := replica.CutReply(a.Body); a.Err == nil && err == nil && len(addr) > 0 {
			addrs[v.Nodes[i].ID] = string(addr)
		}
	}
	if err := run.Ended(ctx); err != nil {
		return nil, err
	}
	return addrs, nil
}

// keyCountCacheTTL is how long an estimate of the keys is given again, so that frequent callers cost no messages.
const keyCountCacheTTL = time.Second

// keyCountTimeout is how long members have to answer, beside the time that the network takes. Redis's INFO waits
// for it, and must not hang with a member.
const keyCountTimeout = 80 * time.Millisecond

// A keyCountEstimate is an estimate of the cluster's keys, with when it was made.
type keyCountEstimate struct {
	keys int64
	at   time.Time
}

// EstimatedKeys asks the members for their conditions, unless that was done just now, and gives Keys.
func (in *Inspector) EstimatedKeys(v *cluster.View) int64 {
	if v.Alone() || in.life.Closing.Load() {
		return in.Keys(v, nil)
	}
	if c := in.lastKeyCount.Load(); c != nil && run.Since(c.at) < keyCountCacheTTL {
		return c.keys
	}
	ctx, cancel := context.WithTimeout(in.life.Context(), keyCountTimeout+in.cluster.Patience(v))
	defer cancel()
	all, _, _ := in.Conditions(ctx, v)
	c := &keyCountEstimate{in.Keys(v, all), run.Now()}
	in.lastKeyCount.Store(c)
	return c.keys
}

// Keys is about how many keys the cluster has, by the members that have told theirs and lack no data, or
// else by this node. One node's share says little, since all keys of a group have the same owners.
func (in *Inspector) Keys(v *cluster.View, all []Condition) int64 {
	counts := func(i int32) bool {
		return int(i) < len(all) && all[i].reply != nil && all[i].reply.Counted && all[i].Incomplete().Len() == 0
	}
	var keys, replicas float64
	seen := make([]bool, len(all))
	for p := range v.Ring.Partitions() {
		for _, i := range v.Ring.Owners(p) {
			if !counts(i) {
				continue
			}
			replicas++
			if !seen[i] {
				seen[i], keys = true, keys+float64(all[i].reply.Keys)
			}
		}
	}
	if replicas == 0 {
		keys = float64(in.store.Engine().EstimatedKeys())
		replicas = float64(v.Owned.Len())
	}
	if replicas == 0 {
		return 0
	}
	return int64(math.Round(keys * float64(v.Ring.Partitions()) / replicas))
}
