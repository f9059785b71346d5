package kvstore

import (
	"cmp"
	"math"
	"math/bits"
	"strings"
	"time"

	"example.com/kvstore/internal/access"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/wording"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/replica"
)

// validate rejects invalid options with an error that says what to change.
func (o *Options) validate() error {
	switch {
	case o.N < 1 || o.N > MaxReplicas:
		return errs.Invalidf("{Options.N|--replicas} is %d; use 1 to %d replicas", o.N, MaxReplicas)
	case o.Partitions < 1 || o.Partitions > MaxPartitions || bits.OnesCount(uint(o.Partitions)) != 1:
		return errs.Invalidf("{Options.Partitions|--partitions} is %d; use a power of two up to %d", o.Partitions, MaxPartitions)
	case !(o.Weight >= 0 && o.Weight <= 1000):
		return errs.Invalidf("{Options.Weight|--weight} is %v; use 0 to 1000", o.Weight)
	case o.Proxy && len(o.Seeds) == 0:
		return errs.Invalidf("{Options.Proxy|--proxy} needs {Seeds|--seeds}: a cluster's first member must own data")
	case o.MaxKeyBytes < 1 || o.MaxKeyBytes > store.MaxKeyBytes:
		return errs.Invalidf("{Options.MaxKeyBytes|--max-key-bytes} is %d; use 1 to %d", o.MaxKeyBytes, store.MaxKeyBytes)
	case o.MaxValueBytes < 1 || o.MaxValueBytes > store.MaxValueBytes:
		return errs.Invalidf("{Options.MaxValueBytes|--max-value-bytes} is %d; use 1 to %d", o.MaxValueBytes, store.MaxValueBytes)
	case o.MemoryBytes < 1<<20 || o.MemoryBytes > maxMemoryBytes:
		return errs.Invalidf("{Options.MemoryBytes|--memory-bytes} is %d; use 1 MiB to 1 TiB, or less than 1 GiB on a 32-bit system", o.MemoryBytes)
	case o.HintBytes < 0:
		return errs.Invalidf("{Options.HintBytes|--hint-bytes} is %d; use at least 1, or 0 for the default", o.HintBytes)
	case o.WatchBytes < 0:
		return errs.Invalidf("{Options.WatchBytes|--watch-bytes} is %d; use at least 1, or 0 for the default", o.WatchBytes)
	case o.MoveBytesPerSecond < 0:
		return errs.Invalidf("{Options.MoveBytesPerSecond|--move-bytes-per-second} is negative; use 0 for no limit")
	case o.ColdAfter < 0:
		return errs.Invalidf("{Options.ColdAfter|--cold-after} is negative; use 0 for the default")
	case o.ColdAfter > 0 && o.ColdDir == "":
		return errs.Invalidf("{Options.ColdAfter|--cold-after} needs {ColdDir|--cold-dir}: the directory for tables of that age")
	case o.ColdBottom && o.ColdDir == "":
		return errs.Invalidf("{Options.ColdBottom|--cold-bottom} needs {ColdDir|--cold-dir}: the directory for the bulk of the data")
	case o.MaxCalls < 0:
		return errs.Invalidf("{Options.MaxCalls|--max-calls} is %d; use a positive number, or 0 for no limit", o.MaxCalls)
	case o.MaxClockOffset < 0 || o.MaxRequest < 0 || o.GossipInterval < 0 || o.SuspectAfter < 0:
		return errs.Invalidf("{Options.MaxClockOffset|--max-clock-offset}, {MaxRequest|--max-request}, {GossipInterval|--gossip-interval} and {SuspectAfter|--suspect-after} must not be negative")
	case max(len(o.NodeID), len(o.Cluster), len(o.Zone), len(o.DataCenter), len(o.Advertise)) > maxNameBytes:
		return errs.Invalidf("{Options.NodeID|--node-id}, {Cluster|--cluster}, {Zone|--zone}, {DataCenter|--data-center} and {Advertise|--advertise} are limited to %d bytes",
			maxNameBytes)
	case o.MaxRequest < time.Millisecond || o.GossipInterval < time.Millisecond || o.SuspectAfter < time.Millisecond:
		return errs.Invalidf("{Options.MaxRequest|--max-request} is %v, {GossipInterval|--gossip-interval} %v and {SuspectAfter|--suspect-after} %v; use at least 1ms",
			o.MaxRequest, o.GossipInterval, o.SuspectAfter)
	}
	for _, n := range []struct{ option, name string }{{"{Options.NodeID|--node-id}", o.NodeID}, {"{Options.Cluster|--cluster}", o.Cluster},
		{"{Options.Zone|--zone}", o.Zone}, {"{Options.DataCenter|--data-center}", o.DataCenter}} {
		if !access.IsPrintableLine(n.name) {
			return errs.Invalidf("%s is %q; use printable characters, without leading or trailing spaces", wording.Of(n.option), n.name)
		}
	}
	if o.Conflicts.isNilMergeFunc() {
		return errs.Invalidf("Options.Conflicts is MergeFunc(nil); give it a function")
	}
	owners := o.N
	if o.DataCenter != "" {
		// N is the number of replicas per data centre. A consistency level that spans data centres may require more
		// than N.
		owners = replica.MaxOwners
	}
	if _, err := coord.Level(o.Read).MinRequiredAnswers(owners); err != nil {
		return errs.Invalidf("{Options.Read|--read}: %v", trimErrInvalidPrefix(err))
	}
	if _, err := coord.Level(o.Write).MinRequiredAnswers(owners); err != nil {
		return errs.Invalidf("{Options.Write|--write}: %v", trimErrInvalidPrefix(err))
	}
	config := o.clusterConfig(nil)
	return cmp.Or(o.validateOwnerPolicy(), o.Archive.validate(), o.RestoreFrom.validate(), config.Validate())
}

func (o *Options) validateOwnerPolicy() error {
	switch _, volatile := o.FS.(privateMemFS); {
	case o.ReplaceAfter < time.Millisecond || o.StopWithin < time.Millisecond:
		return errs.Invalidf("{Options.ReplaceAfter|--replace-after} is %v and {StopWithin|--stop-within} %v; use durations such as 5m and 30s",
			o.ReplaceAfter, o.StopWithin)
	case o.Owners == 0:
	case o.N < 3:
		return errs.Invalidf("{Options.Owners|--owners} needs 3 replicas or more, so that a majority survives one loss; {N|--replicas} is %d",
			o.N)
	case o.Owners < o.N:
		return errs.Invalidf("{Options.Owners|--owners} is %d; use at least %d, the number of replicas", o.Owners, o.N)
	case o.Bootstrap:
		return errs.Invalidf("{Options.Owners|--owners} excludes {Bootstrap|--bootstrap}, with which each instance could form a cluster; use {Expect|--expect}")
	case o.SloppyQuorum:
		return errs.Invalidf("{Options.Owners|--owners} excludes {SloppyQuorum|--sloppy-quorum}, since writes would be lost with standbys; leave one of them out")
	case o.Persistent && volatile:
		return errs.Invalidf("{Options.Persistent|--persistent} is set, but the data is in memory; name a directory")
	}
	return nil
}

func (o *Options) ownerPolicy() topology.Policy {
	if o.Owners == 0 {
		return topology.Policy{}
	}
	return topology.Policy{Owners: o.Owners, Persistent: o.Persistent, ReplaceAfter: o.ReplaceAfter}
}

const (
	maxNameBytes   = 128
	maxMemoryBytes = min(1<<40, math.MaxInt/2) // less on 32-bit systems
)

// trimErrInvalidPrefix returns the message of err without the ErrInvalid prefix, for use inside another ErrInvalid.
func trimErrInvalidPrefix(err error) string {
	return strings.TrimPrefix(err.Error(), ErrInvalid.Error()+": ")
}

// checkOptionsMatchCluster rejects options that contradict the settings with which the cluster was formed.
// userOptions contains the options before defaults were applied.
func (db *DB) checkOptionsMatchCluster(v *cluster.View, userOptions *Options) error {
	if v == nil || v.Self < 0 {
		return nil
	}
	switch o := &db.opts; {
	case o.SloppyQuorum && !v.Sloppy:
		return errs.Invalidf("{Options.SloppyQuorum|--sloppy-quorum} is set, but the cluster was formed without it, which cannot change; leave {SloppyQuorum|--sloppy-quorum} out")
	case o.Owners > 0 && v.Sloppy:
		return errs.Invalidf("{Options.Owners|--owners} is set, but the cluster was formed with {SloppyQuorum|--sloppy-quorum}, which excludes it; leave {Owners|--owners} out")
	case userOptions.Partitions != 0 && o.Partitions != v.Ring.Partitions():
		return errs.Invalidf("{Options.Partitions|--partitions} is %d, but the cluster was formed with %d, which cannot change; leave {Partitions|--partitions} out",
			o.Partitions, v.Ring.Partitions())
	}
	return db.move.CheckOptions(v)
}
