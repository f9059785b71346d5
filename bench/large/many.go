package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/client"
)

// A fleet is a cluster of "kvctl serve" processes and a client connected to them.
type fleet struct {
	*run
	members []*member
	client  *client.Client
}

// A member is one "kvctl serve" process. Node and Listen are decoded from the JSON that it prints at startup.
type member struct {
	*process
	Node, Listen string
}

// measureManyNodes starts and fills a cluster, adds 10% more nodes, and then kills and removes 5% of the nodes.
func (r *run) measureManyNodes(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if entries, err := os.ReadDir(r.dir); err != nil || len(entries) > 0 {
		return errors.Join(fmt.Errorf("a new cluster needs an empty directory, which %s is not", r.dir), err)
	}
	f := &fleet{run: r}
	defer f.stop()
	more := max(r.nodes/10, 1)
	fewer := max(r.nodes/20, 1)
	for _, step := range []struct {
		name   string
		loaded bool
		do     func(context.Context) (string, error)
	}{
		{fmt.Sprint("form ", r.nodes), false, f.bootstrap},
		{"idle and empty", false, f.measureIdle},
		{"fill", false, func(ctx context.Context) (string, error) {
			return fmt.Sprint(r.keys, " keys"), putKeys(ctx, f.client, 0, r.keys, r.value)
		}},
		{"gets", false, f.measureGets},
		{fmt.Sprint("add ", more), true, func(ctx context.Context) (string, error) { return f.addMembers(ctx, more) }},
		{fmt.Sprint("lose ", fewer), true, func(ctx context.Context) (string, error) { return f.killAndRemoveMembers(ctx, fewer) }},
		{"all keys", false, f.checkKeyCount},
		{"idle", false, f.measureIdle},
	} {
		if err := f.measure(ctx, step.name, step.loaded, step.do); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return nil
}

// measure runs one step, under background load if loaded is true, and prints the result. The CPU time covers only
// the members that remain afterwards.
func (f *fleet) measure(ctx context.Context, name string, loaded bool, do func(context.Context) (string, error)) error {
	var endLoad func() (callStats, error)
	if loaded {
		endLoad = startLoad(ctx, f.client, f.keys, f.value, f.rate)
	}
	began := time.Now()
	before := f.usages()
	note, err := do(ctx)
	took := time.Since(began)
	cpu := time.Duration(0)
	for m, u := range f.usages() {
		cpu += u.cpu - before[m].cpu
	}
	if loaded {
		calls, failed := endLoad()
		note = fmt.Sprintf("%s; the load: %v", note, calls)
		err = errors.Join(err, failed)
	}
	if err == nil {
		f.printRow(name, took, cpu, "%s", note)
	}
	return err
}

func (f *fleet) usages() map[*member]usage {
	all := map[*member]usage{}
	for _, m := range f.members {
		all[m] = m.usage()
	}
	return all
}

func (f *fleet) stop() {
	if f.client != nil {
		f.client.Close()
	}
	for _, m := range f.members {
		m.kill()
	}
}

// startMember starts a process that joins the cluster through the first member. Its log file is next to its data
// directory.
func (f *fleet) startMember(ctx context.Context) error {
	const anyPort = "127.0.0.1:0"
	id := fmt.Sprintf("n%03d", len(f.members)+1)
	dir := filepath.Join(f.dir, id)
	args := []string{"serve", "--output", "json", "--dir", dir, "--node-id", id,
		"--memory-bytes", f.memory, "--listen", anyPort, "--http", anyPort, "--redis", anyPort}
	if len(f.members) > 0 {
		args = append(args, "--seeds", f.members[0].Listen)
	}
	log, err := os.Create(dir + ".log")
	if err != nil {
		return err
	}
	defer log.Close()
	p, err := startProcess(ctx, log, nil, f.kvctl, args...)
	if err != nil {
		return fmt.Errorf("%w; build cmd/kvctl and name it with -kvctl", err)
	}
	m := &member{process: p}
	f.members = append(f.members, m)
	if err := p.out.Decode(m); err != nil {
		return fmt.Errorf("%s did not start; see %s: %w", id, log.Name(), err)
	}
	return nil
}

// bootstrap starts the first member, connects the client, and then adds the other members.
func (f *fleet) bootstrap(ctx context.Context) (note string, err error) {
	if err := f.startMember(ctx); err != nil {
		return "", err
	}
	f.client, err = client.Dial(ctx, []string{f.members[0].Listen}, nil)
	if err != nil {
		return "", err
	}
	return f.addMembers(ctx, f.nodes-1)
}

// addMembers starts more members and waits until rebalancing has finished.
func (f *fleet) addMembers(ctx context.Context, more int) (note string, err error) {
	for range more {
		if err := f.startMember(ctx); err != nil {
			return "", err
		}
	}
	return f.awaitHealthy(ctx)
}

// killAndRemoveMembers kills and removes count members, one at a time. In a large cluster almost any two members
// share a partition, which would lose its quorum if both were down.
func (f *fleet) killAndRemoveMembers(ctx context.Context, count int) (note string, err error) {
	for range count {
		last := f.members[len(f.members)-1]
		f.members = f.members[:len(f.members)-1]
		last.kill()
		if err := f.await(ctx, time.Second, func() error { return f.client.Remove(ctx, last.Node) }); err != nil {
			return "", err
		}
		note, err = f.awaitHealthy(ctx)
		if err != nil {
			return "", err
		}
	}
	return note, nil
}

func (f *fleet) awaitHealthy(ctx context.Context) (note string, err error) {
	var s kvstore.Status
	err = f.await(ctx, time.Duration(len(f.members))*20*time.Millisecond, func() (err error) {
		s, err = f.client.Node(f.members[0].Node).Status(ctx)
		if err != nil {
			return err
		}
		return checkHealthy(s, len(f.members))
	})
	return fmt.Sprintf("%d members in epoch %d", len(s.Members), s.Epoch), err
}

func (f *fleet) measureGets(ctx context.Context) (string, error) {
	calls, err := getKeys(ctx, f.client, f.keys, f.value, f.gets)
	return calls.String(), err
}

// checkKeyCount fails unless a scan finds as many keys as were written.
func (f *fleet) checkKeyCount(ctx context.Context) (string, error) {
	found := 0
	for _, err := range f.client.Scan(ctx) {
		if err != nil {
			return "", err
		}
		found++
	}
	if found != f.keys {
		return "", fmt.Errorf("%d of %d keys are there", found, f.keys)
	}
	return fmt.Sprintf("a scan finds all %d", found), nil
}

// measureIdle reports the median and maximum resource usage of the members while they receive no requests.
func (f *fleet) measureIdle(ctx context.Context) (string, error) {
	before := f.usages()
	if err := pause(ctx, f.idle); err != nil {
		return "", err
	}
	var cpu, resident, private, descriptors []float64
	for m, u := range f.usages() {
		cpu = append(cpu, 100*(u.cpu-before[m].cpu).Seconds()/f.idle.Seconds())
		resident = append(resident, u.resident)
		private = append(private, u.private)
		descriptors = append(descriptors, float64(u.descriptors))
	}
	return fmt.Sprintf("each, median (most): %s %% of a core, %s MB of which %s private, %s descriptors",
		formatMedianAndMax(cpu, 2), formatMedianAndMax(resident, 0),
		formatMedianAndMax(private, 0), formatMedianAndMax(descriptors, 0)), nil
}

func formatMedianAndMax(values []float64, digits int) string {
	slices.Sort(values)
	return fmt.Sprintf("%.*f (%.*f)", digits, values[len(values)/2], digits, values[len(values)-1])
}
