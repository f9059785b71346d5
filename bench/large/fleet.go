package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/client"
)

// A fleet is a cluster of "kvctl serve" processes and a client connected to them.
type fleet struct {
	*run
	prefix string   // the start of each member's name
	env    []string // additional environment variables of the members
	client *client.Client
	// membersMu lets another goroutine call usages while a member starts.
	membersMu sync.Mutex
	members   []*member
}

// A member is one "kvctl serve" process. Node and Listen are decoded from the JSON that it prints at startup.
type member struct {
	*process
	dir          string
	Node, Listen string
}

func (r *run) newFleet() (*fleet, error) {
	if entries, err := os.ReadDir(r.dir); err != nil || len(entries) > 0 {
		return nil, errors.Join(fmt.Errorf("a new cluster needs an empty directory, which %s is not", r.dir), err)
	}
	return &fleet{run: r, prefix: "n"}, nil
}

func (f *fleet) usages() map[*member]usage {
	f.membersMu.Lock()
	defer f.membersMu.Unlock()
	all := map[*member]usage{}
	for _, m := range f.members {
		all[m] = m.usage()
	}
	return all
}

// usedSince returns the CPU time and disk traffic of the running members since an earlier call of usages.
func (f *fleet) usedSince(before map[*member]usage) (used usage) {
	for m, u := range f.usages() {
		used.cpu += max(u.cpu-before[m].cpu, 0)
		used.readGB += max(u.readGB-before[m].readGB, 0)
		used.writtenGB += max(u.writtenGB-before[m].writtenGB, 0)
	}
	return used
}

// stop kills all members. It may be called more than once.
func (f *fleet) stop() {
	if f.client != nil {
		f.client.Close()
	}
	for _, m := range f.members {
		m.kill()
	}
}

// startMember starts member i, which is either the next new member or one that was killed. The process joins the
// cluster through the first member. Its log file is next to its data directory.
func (f *fleet) startMember(ctx context.Context, i int) error {
	const anyPort = "127.0.0.1:0"
	id := fmt.Sprintf("%s%03d", f.prefix, i+1)
	m := &member{dir: filepath.Join(f.dir, id), Listen: anyPort}
	if i < len(f.members) {
		m.Listen = f.members[i].Listen
	}
	args := []string{"serve", "--output", "json", "--dir", m.dir, "--node-id", id,
		"--memory-bytes", f.memory, "--listen", m.Listen, "--http", anyPort, "--redis", anyPort}
	if i > 0 {
		args = append(args, "--seeds", f.members[0].Listen)
	}
	log, err := os.OpenFile(m.dir+".log", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	m.process, err = startProcess(ctx, log, f.env, f.kvctl, args...)
	if err != nil {
		return fmt.Errorf("%w; build cmd/kvctl and name it with -kvctl", err)
	}
	if err := m.out.Decode(m); err != nil {
		m.kill()
		return fmt.Errorf("%s did not start; see %s: %w", id, log.Name(), err)
	}
	f.membersMu.Lock()
	defer f.membersMu.Unlock()
	if i < len(f.members) {
		f.members[i] = m
	} else {
		f.members = append(f.members, m)
	}
	return nil
}

// bootstrap starts the first member, connects the client, and then adds the other members.
func (f *fleet) bootstrap(ctx context.Context, members int) (note string, err error) {
	if err := f.startMember(ctx, 0); err != nil {
		return "", err
	}
	err = f.await(ctx, time.Second, func() (err error) {
		f.client, err = client.Dial(ctx, []string{f.members[0].Listen}, nil)
		return err
	})
	if err != nil {
		return "", err
	}
	return f.addMembers(ctx, members-1)
}

// await is like run.await, but gives up as soon as a member has exited.
func (f *fleet) await(ctx context.Context, every time.Duration, check func() error) error {
	return f.run.await(ctx, every, func() error {
		for _, m := range f.members {
			if m.hasExited() {
				return fmt.Errorf("%w; see %s.log", errProcessExited, m.dir)
			}
		}
		return check()
	})
}

// addMembers starts more members and waits until rebalancing has finished.
func (f *fleet) addMembers(ctx context.Context, more int) (note string, err error) {
	for range more {
		if err := f.startMember(ctx, len(f.members)); err != nil {
			return "", err
		}
	}
	return f.awaitHealthy(ctx)
}

func (f *fleet) awaitHealthy(ctx context.Context) (note string, err error) {
	var s kvstore.Status
	err = f.await(ctx, time.Duration(max(len(f.members), 10))*20*time.Millisecond, func() (err error) {
		s, err = f.client.Node(f.members[0].Node).Status(ctx)
		if err != nil {
			return err
		}
		return checkHealthy(s, len(f.members))
	})
	return fmt.Sprintf("%d members in epoch %d", len(s.Members), s.Epoch), err
}

// checkHealthy returns an error unless the cluster has the given number of members, and all of them respond and
// have their data.
func checkHealthy(s kvstore.Status, members int) error {
	behind := func(m kvstore.MemberStatus) bool { return m.Silent || m.Joining || m.Leaving || m.Lacking > 0 }
	if !s.Ready || s.Change != nil || len(s.Members) != members || slices.ContainsFunc(s.Members, behind) {
		return fmt.Errorf("the cluster is not whole with %d members:\n%v", members, s)
	}
	return nil
}
