package wire

import (
	"bytes"
	"time"

	"example.com/kvstore/internal/base/access"
)

// An Op is what a client asks for.
type Op uint8

// The operations. Their numbers are append-only, and none is that of an operation between nodes.
const (
	AwaitLayout Op = 128 + iota
	Next
	Stop
	Get
	GetMany
	Scan
	Status
	Explain
	Plan
	Write
	Apply
	Mutate
	Update
	Change
	AbortChange
	Remove
	Leave
	Repair
	Checkpoint
	Backup
	Recover
	Upgrade
	Subscribe
	Listen
	BackupIncremental
)

// OnlyPrune, before the number in the Value of BackupIncremental, asks for PruneBackups instead. An
// older node finds no number there, and refuses.
const OnlyPrune = "prune "

// What an operation is like.
const (
	traitReads = 1 << iota
	traitWrites
	traitConverses
)

var operations = [256]struct {
	name   string
	class  access.Class
	traits uint8
}{
	AwaitLayout: {"layout", access.Status, 0},
	// The steps of a conversation and the watches of a subscription are judged by what they belong to.
	Next:      {"next", access.Open, 0},
	Stop:      {"stop", access.Open, 0},
	Subscribe: {"subscribe", access.Open, 0},
	Listen:    {"listen", access.Open, 0},

	Get:     {"get", access.Read, traitReads},
	GetMany: {"get many", access.Read, traitReads},
	Explain: {"explain", access.Read, traitReads},
	Scan:    {"scan", access.List, traitReads},
	Status:  {"status", access.Status, traitReads},
	Plan:    {"plan", access.Status, traitReads},

	Write:  {"write", access.Write, traitWrites},
	Apply:  {"apply", access.Write, traitWrites},
	Mutate: {"mutate", access.Write, traitWrites},
	Update: {"update", access.ReadWrite, traitWrites | traitConverses},

	Change:            {"change", access.Admin, traitConverses},
	AbortChange:       {"abort change", access.Admin, traitConverses},
	Remove:            {"remove", access.Admin, traitConverses},
	Leave:             {"leave", access.Admin, traitConverses},
	Repair:            {"repair", access.Admin, traitConverses},
	Checkpoint:        {"checkpoint", access.Admin, traitConverses},
	Backup:            {"backup", access.Admin, traitConverses},
	BackupIncremental: {"incremental backup", access.Admin, traitConverses},
	Recover:           {"recover", access.Admin, traitConverses},
	Upgrade:           {"upgrade", access.Admin, traitConverses},
}

// String is the name in the audit log. It is empty for a number that is no operation.
func (op Op) String() string { return operations[op].name }

// Class is the right that op needs at least: see Entry.Class.
func (op Op) Class() access.Class { return operations[op].class }

// Class is the right that op needs for this entry. A write that tells what its key holds needs more
// than another.
func (e *Entry) Class(op Op) access.Class {
	if op.Writes() && (e.HasMore() || (op == Mutate && bytes.HasPrefix(e.Value, []byte(AndGet)))) {
		return access.ReadWrite
	}
	return op.Class()
}

// Reads reports whether op may be carried out any number of times.
func (op Op) Reads() bool { return operations[op].traits&traitReads != 0 }

// Writes reports whether op begins a write, and so has a Deadline.
func (op Op) Writes() bool { return operations[op].traits&traitWrites != 0 }

// Converses reports whether op begins a conversation, which Next continues and Stop ends.
func (op Op) Converses() bool { return operations[op].traits&traitConverses != 0 }

const (
	// Heartbeat is how long a node leaves an AwaitLayout, a Listen, or a step of long work, unanswered.
	Heartbeat = time.Second
	// MaxCalls bounds the calls that a client has pending on one connection. If some nodes are far it may have four times as many.
	MaxCalls = 1024
	// PageBytes bounds the items of one reply, unless it has only one.
	PageBytes = 4 << 20
)

// A Layout is what a node tells its clients of itself and its cluster.
type Layout struct {
	Cluster, ClusterID string // the id is empty before the node has joined
	Node, DataCenter   string
	Ready, Degraded    bool
	Watches            bool // it knows Subscribe, which 0.2.0 does not
	Bundles            bool // its default levels are a strict Quorum, the last write wins, and the client has all keys
	Epoch              uint64
	Clock              uint64        // names the clock whose readings it gives; never 0
	MaxRequest         time.Duration // the longest that it works on a call
	Addrs              []string      // of the members
	Ring               []byte        `json:",omitempty"` // unless the client knows the epoch
}

// Known is what a client knows when it asks for a Layout.
type Known struct{ Epoch uint64 }

// AndGet before the mutation of a Mutate asks for the item that it makes. It is no part of the
// options, so that a node which would not send the item refuses the mutation.
const AndGet = "\x00"
