package main

import (
	"cmp"
	"slices"
)

// A step is a workload and the engines that run it in every round.
type step struct {
	workload
	engines []peer
}

// mainRows gives the workloads of the default run, each with the engines that run it
// besides ours and Pebble. All get one of writes, one of reads and one of both;
// beyond that a peer runs where it may beat ours.
func mainRows(p profile) map[string][]string {
	all := peerNames()
	small, large := countName(p.keys), countName(p.many)
	return map[string][]string{
		"fill-sync/100B-1":      nil,
		"fill-sync/100B-16":     all,
		"fill-sync/100B-64":     nil,
		"fill-sync/100B-256":    nil,
		"fill/100B-16":          nil,
		"fill/1KiB-16":          nil,
		"fill/8KiB-16":          nil,
		"read-uniform/" + small: all,
		"read-first/" + small:   nil,
		"read-zipf/" + small:    nil,
		"read-absent/" + small:  nil,
		"read-uniform/" + large: {"pogreb"},
		"read-zipf/" + large:    nil,
		"read-absent/" + large:  nil,
		"beyond-cache/cold":     {"badger"},
		"beyond-cache/warm":     {"pogreb"},
		"ycsb/A":                all,
		"ycsb/B":                nil,
		"reopen/closed":         nil,
		"reopen/killed":         nil,
		"overwrite/1KiB-16":     nil,
	}
}

// plan gives the steps of a round. A workload or an engine that a flag names is
// never left out.
func plan(o options) ([]step, error) {
	all := workloads(o.profile)
	if o.large > 0 {
		all, o.mainOnly, o.engines = largeWorkloads(o), false, cmp.Or(o.engines, ours+",pebble")
	}
	some, err := chosenWorkloads(all, o.workloads)
	if err != nil {
		return nil, err
	}
	engines, err := chosenPeers(o.engines)
	if err != nil {
		return nil, err
	}
	var steps []step
	wanted := mainRows(o.profile)
	for _, w := range some {
		s := step{w, slices.Clone(engines)}
		if o.mainOnly && o.workloads == "" {
			others, ok := wanted[w.Name]
			if !ok {
				continue
			}
			if o.engines == "" {
				s.engines = slices.DeleteFunc(s.engines, func(p peer) bool {
					return p.name != ours && p.name != "pebble" && !slices.Contains(others, p.name)
				})
			}
		}
		steps = append(steps, s)
	}
	return steps, nil
}
