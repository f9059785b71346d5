package kvstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/bits"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/inspect"
	"example.com/kvstore/internal/repair"
	"example.com/kvstore/internal/repair/move"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/ring"
)

// A Change is what becomes of a cluster's members. DB.Plan tells what it would do, and
// DB.Change does it. To replace a machine, Add the new one and Remove the old one.
type Change struct {
	// Add are nodes that join together. Start them, with these ids and with Seeds, after the
	// change has begun: a node that comes earlier joins by itself. A Zone or Weight that is set
	// here overrides the node's options. Plan does not know those, so give it the Weight.
	Add []ring.Node
	// Remove names members that go for good. One that is up hands its data over. One that is
	// down when the change begins is not waited for: what only it has, such as writes at One,
	// is lost.
	Remove []string
	// Weights are new ones, by member. 0 makes a proxy.
	Weights map[string]float64
	// Zones are new ones, by member.
	Zones map[string]string
	// N is the new number of replicas in each data centre; 0 leaves it as it is.
	N int
	// KeepReplicas refuses the change, with ErrInvalid, if it leaves keys with fewer replicas than
	// are wanted and than they have, or raises N beyond the members. Without it such a change is
	// carried out; Plan.AtRisk says so beforehand, and so does the log.
	KeepReplicas bool
}

func (c *Change) checkNames() error {
	names := slices.Collect(maps.Values(c.Zones))
	for _, n := range c.Add {
		names = append(names, n.ID, n.Zone, n.DataCenter)
	}
	if i := slices.IndexFunc(names, func(s string) bool { return !isValidName(s) }); i >= 0 {
		return errs.Invalidf("the change has the name %.64q; use printable characters, without blanks at either end", names[i])
	}
	return nil
}

// Change carries out a change while the cluster serves, and tells every second or so how far it
// has come. It begins when the loop over it does, and ends when the data has moved or with an
// error. The empty Change follows those that are under way.
//
// Once all nodes in Add are there and the members have agreed on it, a change goes on by itself,
// also if ctx or the loop ends or any member restarts; only AbortChange stops it. It waits for
// members that are down and have a part in it; Progress.Waiting names them.
//
// Errors: ErrInvalid as of Plan; ErrUnavailable if most members, or most owners of some keys,
// are down; ErrNotReady while some members run version 0.1.0; ErrAborted.
func (db *DB) Change(ctx context.Context, c Change) iter.Seq2[Progress, error] {
	return func(yield func(Progress, error) bool) {
		change := db.move.NewChange(move.Request(c))
		defer change.Close()
		for done := false; !done; {
			var p move.Progress
			err := db.runUntilClose(ctx, func(ctx context.Context) (err error) {
				if err = c.checkNames(); err == nil {
					p, done, err = change.Step(ctx)
				}
				return err
			})
			if !yield(toPublicProgress(p), err) || err != nil {
				return
			}
		}
	}
}

func toPublicProgress(p move.Progress) Progress {
	return Progress{Partitions: p.Partitions, Total: p.Total, Received: p.Received, Bytes: p.Bytes, Rate: p.Rate, Left: p.Left, Waiting: p.Waiting}
}

// AbortChange gives up all changes whose data has not moved yet, whoever asked for them. The
// data stays where it was, with all writes. Nodes that were joining are dismissed, and need
// Options.Rejoin or an empty directory to join again.
func (db *DB) AbortChange(ctx context.Context) error { return db.runUntilClose(ctx, db.move.Abort) }

// Leave hands this node's data over to the other members and takes it out of the cluster for good.
// The node serves until the data has moved; then its calls fail with ErrNotReady, which is Retryable,
// at another node, for MaxRequest. After Leave, Close it and delete its directory. It is a Change,
// so it goes on if ctx ends, and may be called again. It may leave fewer replicas than wanted; to
// have that refused, Remove this node in a Change with KeepReplicas.
func (db *DB) Leave(ctx context.Context) error { return db.runUntilClose(ctx, db.move.Leave) }

// Remove takes a dead member out of the cluster for good, and returns when the others have made
// up for its replicas. What only it had, such as writes at One, is lost. Its directory is refused
// from then on; its name is free. A member that is up after all hands its data over, as by Leave.
// Errors are those of Change.
func (db *DB) Remove(ctx context.Context, nodeID string) error {
	change := db.move.NewChange(move.Request{Remove: []string{nodeID}})
	change.Insist = true
	return db.runUntilClose(ctx, change.Finish)
}

// A Recovery tells what was lost with the members that ForceRecoverWithDataLoss did without.
type Recovery struct {
	// Unsure are the partitions of which most owners were lost. Their keys may lack writes and
	// deletes that a quorum acknowledged. Of the Gone ones among them no owner was left.
	Unsure, Gone []uint32
	// Partitions is the number of all.
	Partitions int
}

// MayHaveLost reports whether a key lies in an Unsure partition.
func (r Recovery) MayHaveLost(key string) bool {
	p, _ := bits.Mul64(ring.Token(key), uint64(r.Partitions))
	_, found := slices.BinarySearch(r.Unsure, uint32(p))
	return found
}

// String is one line.
func (r Recovery) String() string {
	return fmt.Sprintf("%d of %d partitions may have lost writes; of %d no owner was left", len(r.Unsure), r.Partitions, len(r.Gone))
}

// ForceRecoverWithDataLoss makes the members that are left the cluster, when most members, or most
// owners of some keys, are gone for good. ACKNOWLEDGED WRITES MAY BE LOST, and deleted keys may be
// back. Call it at one survivor, which need not be ready, and name all that are gone. It returns
// when the survivors have copied to each other what they have. The named members are refused for
// ever; new nodes may join under their names. With an Archive, RestoreFrom loses less.
//
// It first waits until they count as dead, some 15 s. It is refused with ErrInvalid if one of them
// answers, if another member is dead too, or if Remove would do; the error names the call that works.
// An empty node that has taken the place of a named one stays, and gets the data. It cannot tell a
// dead machine from one behind a broken network, where the others may go on acknowledging writes:
// make sure.
func (db *DB) ForceRecoverWithDataLoss(ctx context.Context, gone ...string) (r Recovery, err error) {
	err = db.runUntilClose(ctx, func(ctx context.Context) error {
		loss, err := db.move.Recover(ctx, gone)
		if loss.Ring != nil {
			r = Recovery{loss.Unsure.List(), loss.Gone.List(), loss.Ring.Partitions()}
		}
		return err
	})
	return r, err
}

// Upgrade begins the newest format that all members know, in a cluster or on a single node that an
// older version has formed: 4, or 3 while some run version 0.3.0. It is for good: older versions can then
// neither join nor open the directories and their later backups. Status.Format tells the result.
//
// Conditions, Touch and the level Strong need format 3, so the first such call begins that too. Until
// then Update works as in 0.2.0, where it can undo a concurrent Delete. In format 4 proxies have no vote.
//
// Most members, and most of those with data, must be up. All must be known to run a version later than 0.2.0, or else the error is ErrNotReady
// and names the others. No data is rewritten, and calls go on meanwhile.
func (db *DB) Upgrade(ctx context.Context) error { return db.runUntilClose(ctx, db.move.Upgrade) }

// A Plan tells what a Change would do.
type Plan struct {
	// Epoch is the one that the plan starts from.
	Epoch uint64
	// Moves are replicas that change place: an empty From is an additional one, an empty
	// To one that is given up.
	Moves []ring.Move
	// Compared is the number of replicas that stay, and copy what they lack from the other owners
	// because these get fewer. Progress.Total counts them with the Moves that have a To.
	Compared int
	// Bytes is what would be sent, uncompressed. The owners read a sample of their records for it,
	// for a second at most.
	Bytes int64
	// Replicas is how many each key has after the change, in all data centres together, and
	// WantedReplicas how many it should have.
	Replicas, WantedReplicas int
	// Duration is a rough estimate for a cluster under load. An idle one is faster, and one without idle cores slower.
	Duration time.Duration
	// Members are those before and after, by ID.
	Members []PlannedMember
	// AtRisk says in sentences what the change endangers, and which wishes the members
	// then cannot meet.
	AtRisk []string
}

// A PlannedMember is what one member owns before and after a change.
type PlannedMember struct {
	ID            string
	Before, After int // partitions
	Dead          bool
}

// Plan tells what a change of the members would move, together with those that have not
// ended yet, and changes nothing. A change that makes no sense is ErrInvalid.
func (db *DB) Plan(ctx context.Context, change Change) (Plan, error) {
	if err := db.beginCall(ctx); err != nil {
		return Plan{}, err
	}
	defer db.life.Calls.Leave()
	if err := cmp.Or(run.ContextErr(ctx), change.checkNames()); err != nil {
		return Plan{}, err
	}
	v := db.cluster.View()
	if v == nil {
		return Plan{}, db.cluster.NotReady()
	}
	next, report, err := (*move.Request)(&change).Plan(v.Epoch)
	if err != nil {
		return Plan{}, err
	}
	after := next.Target()
	p := Plan{Epoch: v.Number, Moves: report.Moves, Members: plannedMembers(v, after), AtRisk: append(report.Unmet, inspect.Risks(wording.For(ctx), v, after, change.Remove)...)}
	for _, n := range change.Add {
		if after.Nodes()[after.Index(n.ID)].Weight == 0 {
			p.AtRisk = append(p.AtRisk, fmt.Sprintf(wording.For(ctx).Of("%s has no {Weight|weight} here and is planned as a proxy; {Change|the change} goes by its own {options|settings} then"), n.ID))
		}
	}
	p.Replicas, p.WantedReplicas = move.CountReplicas(after)
	p.Bytes, p.Duration = db.estimateMoves(ctx, v, p.Moves)
	if compared, bytes := move.EstimateComparisons(next); compared > 0 {
		p.Compared, p.Bytes, p.Duration = compared, p.Bytes+bytes, max(p.Duration, db.move.EstimateDuration(bytes))
	}
	if err := run.ContextErr(ctx); err != nil {
		return Plan{}, err
	}
	return p, nil
}

// estimateMoves gives what the moves send, and how long the member takes that gets most.
func (db *DB) estimateMoves(ctx context.Context, v *cluster.View, moves []ring.Move) (bytes int64, duration time.Duration) {
	moves = slices.DeleteFunc(slices.Clone(moves), func(m ring.Move) bool { return m.To == "" })
	moving := v.Ring.NewSet()
	for _, m := range moves {
		moving.Add(int(m.Partition))
	}
	sizes := db.move.EstimateSizes(ctx, v, moving)
	bytesByReceiver := map[string]int64{}
	for _, m := range moves {
		bytes += sizes[int(m.Partition)]
		bytesByReceiver[m.To] += sizes[int(m.Partition)]
		duration = max(duration, db.move.EstimateDuration(bytesByReceiver[m.To]))
	}
	return bytes, duration
}

// plannedMembers counts what each member owns before and after. after has all of them.
func plannedMembers(v *cluster.View, after *ring.Ring) []PlannedMember {
	members := make([]PlannedMember, len(after.Nodes()))
	for i, n := range after.Nodes() {
		j := v.Ring.Index(n.ID)
		members[i] = PlannedMember{ID: n.ID, Dead: j >= 0 && v.Nodes[j].Dead}
	}
	for p := range after.Partitions() {
		for _, i := range v.Ring.Owners(p) {
			members[after.Index(v.Nodes[i].ID)].Before++
		}
		for _, i := range after.Owners(p) {
			members[i].After++
		}
	}
	return members
}

// String is a table.
func (p Plan) String() string {
	var b strings.Builder
	dropped := 0
	for _, m := range p.Moves {
		if m.To == "" {
			dropped++
		}
	}
	fmt.Fprintf(&b, "from epoch %d: %d replicas move, about %d bytes in %v", p.Epoch, len(p.Moves)-dropped, p.Bytes, p.Duration)
	if dropped > 0 {
		fmt.Fprintf(&b, "; %d are given up", dropped)
	}
	if p.Compared > 0 {
		fmt.Fprintf(&b, "; %d stay and copy what they lack from the other owners", p.Compared)
	}
	b.WriteByte('\n')
	for _, m := range p.Members {
		fmt.Fprintf(&b, "  %-20s %6d partitions, then %6d", m.ID, m.Before, m.After)
		if m.Dead {
			b.WriteString(", dead")
		}
		b.WriteByte('\n')
	}
	for _, s := range p.AtRisk {
		fmt.Fprintf(&b, "  at risk: %s\n", s)
	}
	return b.String()
}

// A RepairOption is an option of Repair. The set is closed.
type RepairOption interface{ repairOption() }

type repairWithOption string

func (repairWithOption) repairOption() {}

// RepairWith limits a repair to exchanges with these nodes; it may be given more
// than once.
func RepairWith(nodeID string) RepairOption { return repairWithOption(nodeID) }

// A Progress tells what one step of a Repair did: a part of what this node and
// another one own together was compared whole.
//
// Of a Change it tells the sums so far: Partitions out of Total replicas have been copied, with
// Received records in so many Bytes. A member that restarts counts those two anew. On a system with 32 bits
// they are right only below 2^31.
type Progress struct {
	// Node is the other one; it is empty for a Change.
	Node string
	// Partitions were compared, out of Total that both own.
	Partitions, Total int
	// Differed is the number of tokens, so of keys, at which the two were not alike.
	Differed int
	// Sent and Received are records that the other one, or this one, lacked.
	Sent, Received int
	// Bytes is what the messages of this step had, both ways.
	Bytes int

	// Rate is the bytes a second at which a Change moves data, and Left how long the rest is
	// expected to take. They are 0 where that is not known.
	Rate int64
	Left time.Duration
	// Waiting says what keeps a Change from going on, and what helps; it is empty if nothing does.
	Waiting string
}

// String is one line.
func (p Progress) String() string {
	if p.Node == "" {
		s := fmt.Sprintf("%d of %d replicas copied, %.1f MB", p.Partitions, p.Total, float64(p.Bytes)/1e6)
		if p.Waiting != "" {
			return s + "; waiting: " + p.Waiting
		} else if p.Rate > 0 {
			s += fmt.Sprintf(" at %.1f MB/s, %v left", float64(p.Rate)/1e6, p.Left.Round(time.Second))
		}
		return s
	}
	return fmt.Sprintf("%s: %d of %d partitions, %d keys differed, %d records sent, %d received, %d bytes", p.Node, p.Partitions, p.Total, p.Differed, p.Sent, p.Received, p.Bytes)
}

// Repair compares all that this node owns with every other owner, by hash trees
// down to single keys, and brings each side what it lacks. That happens by itself in
// the background; Repair does it now and tells of each step. A node that is down or
// fails is an error of its step, and the next node follows. It ends with ctx, when the
// caller stops, or with ErrClosed when the node is closed, which does not wait for it.
func (db *DB) Repair(ctx context.Context, opts ...RepairOption) iter.Seq2[Progress, error] {
	return func(yield func(Progress, error) bool) {
		v, err := db.cluster.ServingView()
		if closed := db.runUntilClose(ctx, func(context.Context) error { return nil }); closed != nil || err != nil {
			yield(Progress{}, cmp.Or(closed, err))
			return
		}
		everyNode := !slices.ContainsFunc(opts, func(o RepairOption) bool { return o != nil })
		for i := range v.Nodes {
			n := &v.Nodes[i]
			if !n.Local() && (everyNode || slices.Contains(opts, RepairWith(n.ID))) && !db.repairWith(ctx, v, n, yield) {
				return
			}
		}
	}
}

// repairWith compares all that is shared with one node, and reports whether the repair goes on.
func (db *DB) repairWith(ctx context.Context, v *cluster.View, n *cluster.Node, yield func(Progress, error) bool) bool {
	piece := repair.Chunk{Partitions: v.Shared(n.UID)}
	for p := (Progress{Node: n.ID, Total: piece.Partitions.Len()}); p.Partitions < p.Total; {
		var r repair.Result
		err := db.runUntilClose(ctx, func(ctx context.Context) (err error) {
			r, err = db.repair.ExchangeAcrossRounds(ctx, n.UID, piece)
			return err
		})
		p.Differed = r.Tokens
		p.Sent = r.Sent
		p.Received = r.Received
		p.Bytes = r.Bytes
		if err != nil {
			return yield(p, fmt.Errorf("kvstore: repair with %s: %w", n.ID, err)) && ctx.Err() == nil && !errors.Is(err, ErrClosed)
		}
		p.Partitions = r.FinishedPartitions(v, piece.Partitions).Len()
		piece.From = r.End + 1
		if !yield(p, nil) || ctx.Err() != nil {
			return false
		}
	}
	return true
}

// runUntilClose runs a caller's long work, which Close interrupts.
func (db *DB) runUntilClose(ctx context.Context, work func(context.Context) error) error {
	if ctx == nil {
		return errNoContext
	}
	return errs.ToPublic(db.life.Background(ctx, work))
}
