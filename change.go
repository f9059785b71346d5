package kvstore

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"math/bits"
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/older"
	"example.com/kvstore/internal/repair/move"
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
	if i := slices.IndexFunc(names, func(s string) bool { return !isName(s) }); i >= 0 {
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
			err := db.background(ctx, func(ctx context.Context) (err error) {
				if err = c.checkNames(); err == nil {
					p, done, err = change.Step(ctx)
				}
				return err
			})
			if !yield(progressOf(p), err) || err != nil {
				return
			}
		}
	}
}

func progressOf(p move.Progress) Progress {
	return Progress{Partitions: p.Partitions, Total: p.Total, Received: p.Received, Bytes: p.Bytes, Rate: p.Rate, Left: p.Left, Waiting: p.Waiting}
}

// AbortChange gives up all changes whose data has not moved yet, whoever asked for them. The
// data stays where it was, with all writes. Nodes that were joining are dismissed, and need
// Options.Rejoin or an empty directory to join again.
func (db *DB) AbortChange(ctx context.Context) error { return db.background(ctx, db.move.Abort) }

// Leave hands this node's data over to the other members and takes it out of the cluster for good.
// The node serves until the data has moved; then its calls fail with ErrNotReady, which is Retryable,
// at another node, for MaxRequest. After Leave, Close it and delete its directory. It is a Change,
// so it goes on if ctx ends, and may be called again. It may leave fewer replicas than wanted; to
// have that refused, Remove this node in a Change with KeepReplicas.
func (db *DB) Leave(ctx context.Context) error { return db.background(ctx, db.move.Leave) }

// Remove takes a dead member out of the cluster for good, and returns when the others have made
// up for its replicas. What only it had, such as writes at One, is lost. Its directory is refused
// from then on; its name is free. A member that is up after all hands its data over, as by Leave.
// Errors are those of Change.
func (db *DB) Remove(ctx context.Context, nodeID string) error {
	change := db.move.NewChange(move.Request{Remove: []string{nodeID}})
	change.Insist = true
	return db.background(ctx, change.Finish)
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
	err = db.background(ctx, func(ctx context.Context) error {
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
func (db *DB) Upgrade(ctx context.Context) error { return db.background(ctx, db.move.Upgrade) }

func init() {
	older.BeforeFormat3 = func(options any) { options.(*Options).beforeFormat3 = true }
}
