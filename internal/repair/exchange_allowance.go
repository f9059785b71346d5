package repair

import (
	"maps"
	"sync"

	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/cluster"
)

// exchangeAllowances has one for each partner and purpose of exchanges. With a common one, the quick exchanges of
// one job would take away the time that another needs for a large record.
type exchangeAllowances struct {
	mu struct {
		sync.Mutex
		byJob map[exchangeJob]*pace.Allowance
	}
}

type exchangeJob struct {
	partner uint64
	purpose Purpose
}

// forJob gives the allowance of a job. Those of former members go when it makes a new one.
func (as *exchangeAllowances) forJob(v *cluster.View, partner uint64, purpose Purpose) *pace.Allowance {
	as.mu.Lock()
	defer as.mu.Unlock()
	job := exchangeJob{partner, purpose}
	if as.mu.byJob[job] == nil {
		maps.DeleteFunc(as.mu.byJob, func(old exchangeJob, _ *pace.Allowance) bool { return v.Node(old.partner) == nil })
		as.mu.byJob[job] = new(pace.Allowance)
	}
	return as.mu.byJob[job]
}
