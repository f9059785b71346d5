//go:build system || invariants

package advicetest

import (
	"context"
	"errors"
	"io"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

const (
	// patience is how long the operator lets the cluster try by itself, and waits for a command.
	patience = 30 * time.Second
	// maxSteps bounds the pieces of advice that are followed, and maxReferrals how often in a row
	// a command may fail and name another.
	maxSteps, maxReferrals = 8, 2
)

// An operator simulates a person who follows the nodes' advice and does nothing else. Given a choice, it assumes
// that a member that is down is permanently gone, unless no other member has data.
type operator struct {
	*kvtest.Cluster
	state        string
	acceptedLoss bool
}

// work first tries the given command as a guess, as people do, and then follows advice until the cluster serves.
func (op *operator) work(opening string) {
	if opening != "status" {
		time.Sleep(patience)
		var lost []string
		for i := range op.state {
			if op.state[i] == emptied || op.state[i] == down {
				lost = append(lost, op.Node(i).ID())
			}
		}
		if opening != "recover" {
			lost = lost[:1]
		}
		op.command(op.Node(0), opening, lost, -1)
	}
	for range maxSteps {
		for waited := time.Duration(0); waited < patience; waited += 2 * time.Second {
			if op.serves() {
				return
			}
			time.Sleep(2 * time.Second)
		}
		op.step()
		op.supervise()
	}
	for _, n := range op.Running() {
		op.T.Logf("%v%v", op.status(n), n.DB().Health(context.Background()))
	}
	op.T.Fatal("the advice does not lead to a serving cluster")
}

// supervise starts nodes again whose process would have ended, as a platform does.
func (op *operator) supervise() {
	for _, n := range op.Running() {
		if errors.Is(n.DB().Health(context.Background()), kvstore.ErrJoinRefused) {
			op.Stop(n.Index)
			op.Restart(n.Index)
		}
	}
}

func (op *operator) status(n *kvtest.Node) kvstore.Status {
	s, err := n.DB().Status(context.Background())
	require.NoError(op.T, err)
	return s
}

// serves reports whether the running nodes are healthy and are exactly the members of one cluster.
func (op *operator) serves() bool {
	nodes := op.Running()
	return len(nodes) > 0 && !slices.ContainsFunc(nodes, func(n *kvtest.Node) bool {
		if n.DB().Health(context.Background()) != nil {
			return true
		}
		s := op.status(n)
		return s.NoQuorum > 0 || s.Change != nil || s.Advice != "" || len(s.Limits) > 0 || len(s.Members) != len(nodes)
	})
}

// step follows the first actionable advice. Advice from members takes priority over advice from other nodes.
func (op *operator) step() {
	var statuses []kvstore.Status
	for _, n := range op.Running() {
		s := op.status(n)
		if statuses = append(statuses, s); s.Epoch > 0 && op.follow(n, s.Advice, 0) {
			return
		}
	}
	asked := len(statuses) == 0 // With no node running, kvctl advises starting one.
	for _, s := range statuses {
		if s.Epoch > 0 {
			return
		}
		asked = asked || startOthers.MatchString(s.Advice)
	}
	for _, n := range op.Nodes() {
		if asked && !n.Runs() {
			op.T.Logf("%v: starts %s", op.Now(), n.ID())
			op.Restart(n.Index)
		}
	}
	for i, s := range statuses {
		if len(statuses) == len(op.Nodes()) && strings.Contains(s.Advice, "whole cluster is permanently gone, restart this node") {
			op.T.Logf("%v: restarts %s", op.Now(), s.NodeID)
			op.Stop(i)
			op.Restart(i)
		}
	}
}

var (
	command     = regexp.MustCompile(`'kvctl (recover|remove|leave|change --remove|restore --allow-partial) ([^']+)'`)
	nodeID      = regexp.MustCompile(`\bn\d\b`)
	startEmpty  = regexp.MustCompile(`to join again.*empty directory`)
	startOthers = regexp.MustCompile(`start (those|the members|the other)`)
)

// follow carries out the advice in a message from node n, and reports whether there was any.
func (op *operator) follow(n *kvtest.Node, text string, referrals int) bool {
	named := command.FindStringSubmatch(text)
	if named == nil && !startEmpty.MatchString(text) {
		return false
	}
	op.T.Logf("%v: %s says: %s", op.Now(), n.ID(), text)
	require.LessOrEqual(op.T, referrals, maxReferrals, "the advice goes in circles")
	if named != nil {
		op.command(n, named[1], nodeID.FindAllString(named[2], -1), referrals)
		return true
	}
	op.Stop(n.Index)
	op.PutDisk(n.Index, vfs.NewMem(1))
	op.Restart(n.Index)
	return true
}

// command runs the named command at node n. If it fails, command follows the advice in the error. referrals is -1
// for a guess.
func (op *operator) command(n *kvtest.Node, name string, ids []string, referrals int) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
	defer cancel()
	var err error
	switch name {
	case "recover":
		_, err = n.DB().ForceRecoverWithDataLoss(ctx, ids...)
		op.acceptedLoss = op.acceptedLoss || err == nil
	case "remove":
		err = n.DB().Remove(ctx, ids[0])
	case "leave":
		if i := slices.IndexFunc(op.Running(), func(n *kvtest.Node) bool { return n.ID() == ids[0] }); i >= 0 {
			err = op.Running()[i].DB().Leave(ctx)
		}
	case "change --remove":
		for _, err = range n.DB().Change(ctx, kvstore.Change{Remove: ids}) {
		}
	case "restore --allow-partial":
		op.restore()
	}
	op.T.Logf("%v: %s %v: %v", op.Now(), name, ids, err)
	if err != nil && !op.follow(n, err.Error(), referrals+1) {
		require.NotContains(op.T, err.Error(), "upgrade", "the members are of one version")
		require.NoError(op.T, ctx.Err(), "the command hangs, and names no other")
		require.Negative(op.T, referrals, "a command that was advised fails, and names no other")
	}
}

// restore merges the members' directories into one node, and restarts the other nodes empty.
func (op *operator) restore() {
	nodes, disk := op.Running(), vfs.NewMem(1)
	var sources []string
	for _, n := range nodes {
		member := slices.ContainsFunc(op.status(n).Members, func(m kvstore.MemberStatus) bool { return m.Self })
		if member {
			sources = append(sources, "/"+n.ID())
		}
	}
	for _, n := range nodes {
		op.Stop(n.Index)
		op.copyDir(n.Disk(), "/node", disk, "/"+n.ID())
		op.PutDisk(n.Index, vfs.NewMem(1))
	}
	require.NoError(op.T, kvstore.Restore("/node", sources, &kvstore.RestoreOptions{NodeID: nodes[0].ID(), FS: disk, AllowPartial: true}))
	op.acceptedLoss = true
	op.PutDisk(nodes[0].Index, disk)
	for _, n := range nodes {
		op.Restart(n.Index)
	}
}

func (op *operator) copyDir(from vfs.FS, dir string, to vfs.FS, target string) {
	names, err := from.List(dir)
	require.NoError(op.T, err)
	require.NoError(op.T, to.MkdirAll(target))
	for _, name := range names {
		info, err := from.Stat(dir + "/" + name)
		require.NoError(op.T, err)
		if info.Dir {
			op.copyDir(from, dir+"/"+name, to, target+"/"+name)
			continue
		}
		in, err := from.Open(dir + "/" + name)
		require.NoError(op.T, err)
		out, err := to.Create(target + "/" + name)
		require.NoError(op.T, err)
		_, err = io.Copy(io.NewOffsetWriter(out, 0), io.NewSectionReader(in, 0, info.Size))
		require.NoError(op.T, err)
		require.NoError(op.T, in.Close())
		require.NoError(op.T, out.Close())
	}
}
