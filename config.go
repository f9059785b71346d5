package kvstore

import (
	"fmt"
	"math"
	"math/bits"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/move"
	"example.com/kvstore/internal/repair"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// This file checks the options and hands each part of the node its share of them.

// validate refuses settings that cannot work, with what to change.
func (o *Options) validate() error {
	switch {
	case o.N < 1 || o.N > MaxReplicas:
		return badOption("N is %d; use 1 to %d replicas", o.N, MaxReplicas)
	case o.Partitions < 1 || o.Partitions > MaxPartitions || bits.OnesCount(uint(o.Partitions)) != 1:
		return badOption("Partitions is %d; use a power of two up to %d", o.Partitions, MaxPartitions)
	case !(o.Weight >= 0 && o.Weight <= 1000):
		return badOption("Weight is %v; use 0 to 1000", o.Weight)
	case o.Proxy && len(o.Seeds) == 0:
		return badOption("Proxy needs Seeds: a cluster's first member must own data")
	case o.MaxKeyBytes < 1 || o.MaxKeyBytes > store.MaxKeyBytes:
		return badOption("MaxKeyBytes is %d; use 1 to %d", o.MaxKeyBytes, store.MaxKeyBytes)
	case o.MaxValueBytes < 1 || o.MaxValueBytes > store.MaxValueBytes:
		return badOption("MaxValueBytes is %d; use 1 to %d", o.MaxValueBytes, store.MaxValueBytes)
	case o.MemoryBytes < 1<<20 || o.MemoryBytes > maxMemoryBytes:
		return badOption("MemoryBytes is %d; use 1 MiB to 1 TiB", o.MemoryBytes)
	case o.HintBytes < 0:
		return badOption("HintBytes is %d; use at least 1, or 0 for the default", o.HintBytes)
	case o.MoveBytesPerSecond < 0:
		return badOption("MoveBytesPerSecond is negative; use 0 for no cap")
	case o.ColdAfter < 0:
		return badOption("ColdAfter is negative; use 0 for the default")
	case o.ColdAfter > 0 && o.ColdDir == "":
		return badOption("ColdAfter needs ColdDir: the directory for tables of that age")
	case o.MaxClockOffset < 0 || o.MaxRequest < 0 || o.GossipInterval < 0 || o.SuspectAfter < 0:
		return badOption("MaxClockOffset, MaxRequest, GossipInterval and SuspectAfter must not be negative")
	case len(o.NodeID) > maxNameBytes || len(o.Cluster) > maxNameBytes || len(o.Zone) > maxNameBytes || len(o.DataCenter) > maxNameBytes || len(o.Advertise) > maxNameBytes:
		return badOption("NodeID, Cluster, Zone, DataCenter and Advertise are at most %d bytes", maxNameBytes)
	case o.MaxRequest < time.Millisecond || o.GossipInterval < time.Millisecond || o.SuspectAfter < time.Millisecond:
		return badOption("MaxRequest is %v, GossipInterval %v and SuspectAfter %v; use at least 1ms", o.MaxRequest, o.GossipInterval, o.SuspectAfter)
	}
	for _, n := range []struct{ option, name string }{{"NodeID", o.NodeID}, {"Cluster", o.Cluster}, {"Zone", o.Zone}, {"DataCenter", o.DataCenter}} {
		if !isName(n.name) {
			return badOption("%s is %q; use printable characters, without blanks at either end", n.option, n.name)
		}
	}
	if o.Conflicts.mergesByNothing() {
		return badOption("Conflicts is MergeFunc(nil); give it a function")
	}
	owners := o.N
	if o.DataCenter != "" {
		owners = replica.MaxOwners // there may be more data centres
	}
	if _, err := coord.Level(o.Read).Required(owners); err != nil {
		return badOption("Read: %v", bare(err))
	}
	if _, err := coord.Level(o.Write).Required(owners); err != nil {
		return badOption("Write: %v", bare(err))
	}
	config := o.clusterConfig(nil)
	return config.Validate()
}

const (
	maxNameBytes   = 128
	maxMemoryBytes = min(1<<40, math.MaxInt/2) // less on 32-bit systems
)

// isName reports whether s can stand in a table and a log: it is printable, with no
// blank at either end. It may be empty.
func isName(s string) bool {
	return utf8.ValidString(s) && strings.TrimSpace(s) == s && !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) })
}

// bare is the text of an ErrInvalid that becomes part of another one.
func bare(err error) string { return strings.TrimPrefix(err.Error(), ErrInvalid.Error()+": ") }

// badOption is an ErrInvalid about the option whose name begins format.
func badOption(format string, a ...any) error {
	return fmt.Errorf("%w: Options.%s", ErrInvalid, fmt.Sprintf(format, a...))
}

// checkFormed refuses options that contradict how a member's cluster was formed. given are the
// options without defaults.
func (db *DB) checkFormed(v *cluster.View, given *Options) error {
	if v == nil || v.Self < 0 {
		return nil
	}
	switch o := &db.opts; {
	case o.SloppyQuorum && !v.Sloppy:
		return badOption("SloppyQuorum is set, but the cluster was formed without it, which cannot change; leave SloppyQuorum out")
	case given.Partitions != 0 && o.Partitions != v.Ring.Partitions():
		return badOption("Partitions is %d, but the cluster was formed with %d, which cannot change; leave Partitions out", o.Partitions, v.Ring.Partitions())
	}
	return db.move.CheckOptions(v)
}

func (o *Options) storeConfig(dir string, groupDone func()) store.Config {
	return store.Config{
		Dir: dir, FS: o.FS, Sync: o.Sync, MemoryBytes: o.MemoryBytes, ColdDir: o.ColdDir, ColdAfter: o.ColdAfter,
		NodeID: o.NodeID, Cluster: o.Cluster, Listen: o.Listen, N: o.N, Seed: o.Seed,
		HasSeeds: len(o.Seeds) > 0, GroupDone: groupDone,
	}
}

func (o *Options) clusterConfig(check func(*cluster.View) error) cluster.Config {
	return cluster.Config{
		Cluster: o.Cluster, Listen: o.Listen, Advertise: o.Advertise, Seeds: o.Seeds, Bootstrap: o.Bootstrap, Expect: o.Expect,
		Zone: o.Zone, DataCenter: o.DataCenter, Weight: o.Weight,
		N: o.N, Partitions: o.Partitions, SloppyQuorum: o.SloppyQuorum,
		MemoryBytes: o.MemoryBytes, GossipInterval: o.GossipInterval, SuspectAfter: o.SuspectAfter,
		ClusterKey: o.ClusterKey, TLS: o.TLS, Transport: o.Transport,
		ClientToken: o.ClientToken, AdminToken: o.AdminToken, ClientCAs: o.ClientCAs,

		CheckOptions: check,
		MemberChanged: func(id, addr, before, state string) {
			emit(o.Events.MemberChanged, MemberInfo{id, addr, before, state})
		},
		EpochLearned: func(number uint64, members int) { emit(o.Events.EpochLearned, EpochInfo{number, members}) },
	}
}

func (o *Options) repairEvents() repair.Events {
	return repair.Events{
		Damaged: func(e repair.Event) { emit(o.Events.Damaged, DamageInfo(e)) },
		Healed:  func(e repair.Event) { emit(o.Events.Healed, DamageInfo(e)) },
	}
}

func (o *Options) coordConfig() coord.Config {
	return coord.Config{Read: coord.Level(o.Read), Write: coord.Level(o.Write), MaxValueBytes: o.MaxValueBytes}
}

func (o *Options) moveConfig(given *Options) move.Config {
	return move.Config{
		Options:        move.Options{Zone: o.Zone, DataCenter: o.DataCenter, Weight: o.Weight, N: given.N},
		BytesPerSecond: o.MoveBytesPerSecond,
		Moved:          func(p move.Progress) { emit(o.Events.Moved, progressOf(p)) },
	}
}
