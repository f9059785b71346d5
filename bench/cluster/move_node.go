package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/bench/internal/meter"
)

const (
	poll     = 20 * time.Millisecond
	maxOrder = 3 * time.Minute // after that an order has failed
)

// An order is a command to a node of -move.
type order struct {
	Do      string
	Share   share   // fill, start, verify
	Callers int     // start
	Rate    float64 // start
	Name    string  // joined, remove: a node; profile: a file, or "" to end it
}

// A report answers an order.
type report struct {
	Error          string
	Lap            lap           // lap, stop, verify
	Owners         [][]string    // owners: by partition
	Pulled         time.Duration // from the epoch of the move until the last data was durable here
	CPU            time.Duration
	Sent           uint64 // bytes
	Resident, Peak int64  // bytes of memory; Peak is since the last "mark"
}

// A moveNode is a node of -move.
type moveNode struct {
	clients
	times struct {
		sync.Mutex
		epoch, began, moved time.Time
	}
}

// serveMoves is serve for -move.
func serveMoves(c nodeConfig, in io.Reader, out io.Writer) (err error) {
	n := &moveNode{clients: clients{valueBytes: c.ValueBytes, acked: make([]uint64, c.Keys)}}
	n.db, err = kvstore.Open(c.Dir, &kvstore.Options{NodeID: c.ID, Listen: c.Listen, Seeds: c.Seeds, Expect: c.Expect,
		MaxValueBytes: c.ValueBytes, MoveBytesPerSecond: c.MoveRate, Events: &kvstore.EventListener{EpochLearned: n.learned, Moved: n.moved}})
	if err != nil {
		return err
	}
	defer n.db.Close()
	for orders := json.NewDecoder(in); ; {
		var o order
		if err := orders.Decode(&o); err == io.EOF {
			n.stop()
			return n.db.Close()
		} else if err != nil {
			return err
		}
		var r report
		if err := n.do(o, &r); err != nil {
			r.Error = err.Error()
		}
		n.times.Lock()
		r.Pulled = n.times.moved.Sub(n.times.began)
		n.times.Unlock()
		r.CPU, r.Sent, r.Resident, r.Peak = meter.Self.CPU(), n.db.Metrics().Transport.BytesOut, int64(meter.Self.Resident()), int64(meter.Self.Peak())
		if err := json.NewEncoder(out).Encode(r); err != nil {
			return err
		}
	}
}

func (n *moveNode) learned(kvstore.EpochInfo) {
	n.times.Lock()
	defer n.times.Unlock()
	n.times.epoch = time.Now()
}

func (n *moveNode) moved(kvstore.Progress) {
	n.times.Lock()
	defer n.times.Unlock()
	if n.times.moved = time.Now(); n.times.began.IsZero() {
		n.times.began = n.times.epoch
	}
}

func (n *moveNode) do(o order, r *report) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), maxOrder)
	defer cancel()
	switch o.Do {
	case "ready":
		return n.db.Ready(ctx)
	case "fill":
		return n.fill(ctx, o.Share)
	case "horizon":
		return await(ctx, func() bool { return n.db.Metrics().Rounds > 0 })
	case "pulling":
		return await(ctx, func() bool { return n.db.Metrics().MovedInBytes > 0 })
	case "joined":
		return await(ctx, func() bool { return owns(n.db, o.Name) })
	case "remove":
		return retry(ctx, func() error { return n.db.Remove(ctx, o.Name) })
	case "start":
		n.start(o.Share, o.Callers, o.Rate)
	case "stop":
		n.stop()
		fallthrough
	case "lap":
		r.Lap = n.endLap()
	case "verify":
		r.Lap.Lost, err = n.verify(ctx, o.Share)
	case "owners":
		r.Owners = n.owners()
	case "mark":
		meter.Self.ResetPeak()
	case "profile":
		return profile(o.Name)
	default:
		return fmt.Errorf("no order %q", o.Do)
	}
	return err
}

// owns reports whether a move to the named node has been committed.
func owns(db *kvstore.DB, id string) bool {
	r := db.Ring()
	if r == nil {
		return false
	}
	i := int32(r.Index(id))
	return r.Select(func(p int) bool { return slices.Contains(r.Owners(p), i) }).Len() > 0
}

func (n *moveNode) owners() [][]string {
	r := n.db.Ring()
	all, nodes := make([][]string, r.Partitions()), r.Nodes()
	for p := range all {
		for _, i := range r.Owners(p) {
			all[p] = append(all[p], nodes[i].ID)
		}
	}
	return all
}

func await(ctx context.Context, done func() bool) error {
	for ctx.Err() == nil && !done() {
		time.Sleep(poll)
	}
	return ctx.Err()
}
