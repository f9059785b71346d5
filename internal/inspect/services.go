package inspect

import (
	"context"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// serviceWait is how long a member may take to tell the address of a service.
const serviceWait = 500 * time.Millisecond

// Announce sets the address of one of this node's services; "" is none.
func (in *Inspector) Announce(service, addr string) {
	if addr == "" {
		in.services.Delete(service)
	} else {
		in.services.Store(service, addr)
	}
}

func (in *Inspector) ownService(_ *cluster.View, service []byte) []byte {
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
	own <- cluster.Answer{Body: in.ownService(v, []byte(service))}
	addrs := map[string]string{}
	for i, a := range in.cluster.AskAll(v, replica.OpService, []byte(service), own, run.Now().Add(serviceWait))(ctx) {
		if _, addr, err := replica.CutReply(a.Body); a.Err == nil && err == nil && len(addr) > 0 {
			addrs[v.Nodes[i].ID] = string(addr)
		}
	}
	if err := run.Ended(ctx); err != nil {
		return nil, err
	}
	return addrs, nil
}
