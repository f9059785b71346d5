//go:build system || invariants

package simulation

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/vclock"
)

// TestSimArchive is TestSimEverything and TestSimPlatform with an archive in every world, and more of the faults
// that it has to make up for. Most worlds also import data while the bucket is in trouble.
//
//	go test -tags=system ./internal/test/simulation -run TestSimArchive -v -kvtest.seeds 500
func TestSimArchive(t *testing.T) {
	effort.SkipInRaceRun(t)
	done := map[string]int{}
	kvtest.Seeds(t, effort.ChooseByLevel(1, 10, 10), func(t *testing.T, seed uint64) {
		draw := func(d dice) world {
			w := oneOf(d, drawWorld, drawWorld, drawPlatform)(d)
			hard := slices.DeleteFunc(slices.Clone(faults), func(f fault) bool {
				byOperator := w.platform == nil && (f.hits == disk || f.hits == placement)
				return w.nodes < f.nodes || !byOperator && f.hits != tombstones && f.name != "power cut"
			})
			w.faults = append(w.faults, someOf(d, hard)...)
			return w
		}
		simulate(t, seed, importing(archived(draw, seed, 1)), func(s *sim) {
			s.count(done)
			if found := s.judge(); len(found) > 0 {
				s.T.Errorf("%v\n\n%s", s.world, s.report(found))
			}
		})
	})
	t.Log(done)
	if !effort.IsAnyFlagSet("seed") { // a world of only locks has no state to compare
		require.Positive(t, done["restored states"])
	}
}

// An archive is the part of a world that has one.
type archive struct {
	kvstore.Archive
	bucket *kvtest.Bucket
	// late says that the nodes get the option only after the first act, when they have data.
	late bool
	// imports is nil in a world without any.
	imports *imports

	copies          []copyOfBucket
	states, refused int
	leads           struct {
		sync.Mutex
		all []lead
	}
}

// A lead says that a call has ended at a time when some node's stamps had already reached a later one. The archive
// dates records by those stamps, and a contested ballot takes them up to maxLead and one way ahead.
type lead struct{ at, reached time.Duration }

const maxLead = 50 * time.Millisecond

func (s *sim) noteLead() {
	if s.archive == nil {
		return
	}
	leads, now := &s.archive.leads, s.Now()
	leads.Lock()
	defer leads.Unlock()
	for _, n := range s.Nodes() {
		if db := n.DB(); db != nil {
			reached := vclock.StampTime(probe.Store(db).Clock.Last()).Sub(s.epoch)
			if reached > now {
				leads.all = append(leads.all, lead{now, min(reached, now+maxLead+s.roundTrip()/2)})
			}
		}
	}
}

// firstAt is the true time at which the nodes' stamps first reached a time.
func (a *archive) firstAt(t time.Duration) time.Duration {
	for _, l := range a.leads.all {
		if l.reached >= t {
			return min(t, l.at-1)
		}
	}
	return t
}

// A copyOfBucket is what would be left if all disks were lost at some moment, just after a status has promised a time.
type copyOfBucket struct {
	*kvtest.Bucket
	promised, taken time.Time
}

// timeOwed returns the time that the copy must be able to restore. That is the promised time, unless it is from before
// Keep. Such a time stays only while it is the latest, which may end while the status is on its way.
func (c copyOfBucket) timeOwed(keep time.Duration, contents backup.Contents) time.Time {
	if keep == 0 || c.taken.Sub(c.promised) <= keep {
		return c.promised
	}
	// Pruning may leave a gap instead of a later start. It deletes base backups first, and the oldest times need none.
	isInGap := slices.ContainsFunc(contents.Gaps, func(g kvstore.Gap) bool {
		return g.After.Before(c.promised) && g.Before.After(c.promised)
	})
	if isInGap || contents.RestorableFrom.After(c.promised) {
		return contents.RestorableUntil
	}
	return c.promised
}

func TestOnlyALaterStateReplacesAPromiseFromBeforeKeep(t *testing.T) {
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	withGap := backup.Contents{RestorableFrom: at(1), RestorableUntil: at(78), Gaps: []kvstore.Gap{{After: at(5), Before: at(77)}}}
	for name, c := range map[string]struct {
		keep           time.Duration
		contents       backup.Contents
		promised, want int64
	}{
		"pruned with all earlier times": {15 * time.Second, backup.Contents{RestorableFrom: at(77), RestorableUntil: at(78)}, 51, 78},
		"pruned before earlier times":   {15 * time.Second, withGap, 51, 78},
		"not pruned":                    {15 * time.Second, withGap, 5, 5},
		"lost within Keep":              {15 * time.Second, withGap, 70, 70},
		"lost within the default Keep":  {0, withGap, 51, 51},
		"lost with no later state":      {15 * time.Second, backup.Contents{RestorableFrom: at(1), RestorableUntil: at(5)}, 51, 51},
	} {
		copied := copyOfBucket{promised: at(c.promised), taken: at(78)}
		require.Equal(t, at(c.want), copied.timeOwed(c.keep, c.contents), name)
	}
}

var bucketFaults = []fault{
	{"slow bucket", 1, 10 * time.Second, 0, bucket, spoil(kvtest.BucketFaults{Delay: 700 * time.Millisecond})},
	{"bucket away", 1, time.Minute, 0, bucket, spoil(kvtest.BucketFaults{Away: true})},
	{"full bucket", 1, 10 * time.Second, 0, bucket, spoil(kvtest.BucketFaults{Full: true})},
	{"bucket loses answers", 1, 3 * time.Second, 0, bucket, spoil(kvtest.BucketFaults{LosesAnswers: true})},
}

func spoil(how kvtest.BucketFaults) func(*sim, *harm) func() {
	return func(s *sim, h *harm) func() {
		h.nodes = nil
		s.archive.bucket.SetFaults(how)
		return func() { s.archive.bucket.SetFaults(kvtest.BucketFaults{}) }
	}
}

// archived gives one in so many worlds an archive. It has dice of its own, so the other worlds stay as they are.
func archived(draw func(dice) world, seed uint64, oneIn int) func(dice) world {
	return func(others dice) world {
		w, d := draw(others), dice{rand.New(rand.NewPCG(seed, 1))}
		if d.oneIn(oneIn) {
			a := &archive{bucket: new(kvtest.Bucket), late: w.platform == nil && d.oneIn(5)}
			a.Archive = kvstore.Archive{Bucket: a.bucket, Keys: [][]byte{[]byte("a secret of at least thirty-two bytes")},
				Keep: oneOf(d, 0, 15*time.Second), Every: oneOf(d, 0, 200*time.Millisecond)}
			w.archive, w.faults = a, append(w.faults, someOf(d, bucketFaults)...)
		}
		return w
	}
}

// afterAct keeps a copy of the bucket, or restarts the nodes so that they begin to archive.
func (s *sim) afterAct() {
	a := s.archive
	switch {
	case a == nil || len(s.Running()) == 0 && !a.late:
	case a.late:
		s.mendAll()
		a.late = false
		for _, n := range s.Running() {
			s.Stop(n.Index)
			s.startAgain(n.Index)
		}
	default:
		s.copyBucket()
		if a.imports.isDue(s.dice) {
			s.playImport()
		}
	}
}

func (s *sim) copyBucket() {
	if running := s.Running(); len(running) > 0 {
		status, _ := oneOf(s.dice, running...).DB().Status(s.T.Context())
		s.archive.copies = append(s.archive.copies, copyOfBucket{s.archive.bucket.Clone(), status.Archive.RestorableUntil, time.Now()})
	}
}

// readArchive waits until the archive has caught up. It then reads all keys at many times, and restores a node.
func (s *sim) readArchive() {
	a, ctx, end := s.archive, s.T.Context(), time.Now().Add(s.slack())
	for ; ; time.Sleep(500 * time.Millisecond) {
		status, err := s.Running()[0].DB().Status(ctx)
		if err == nil && status.Archive.RestorableUntil.After(end) {
			a.copies = append(a.copies, copyOfBucket{a.bucket.Clone(), status.Archive.RestorableUntil, time.Now()})
			break
		}
		require.Less(s.T, time.Since(end), 2*time.Minute, "the archive does not catch up\n%v\n%v\n%s", status, s.world, s.story(nil, 0, never))
	}
	for _, c := range a.copies {
		if !c.promised.IsZero() {
			s.readCopy(c)
		}
	}
	s.compareWithCluster()
	last := a.copies[len(a.copies)-1].Bucket
	db, err := kvstore.Open("", &kvstore.Options{Partitions: oneOf(s.dice, 4, 64), MemoryBytes: 1 << 20, Seed: s.Seed, RestoreFrom: &kvstore.RestoreFrom{Bucket: last, Keys: a.Keys}})
	require.NoError(s.T, err)
	defer db.Close()
	require.NoError(s.T, db.Ready(ctx))
	s.compare("restored", db, end, time.Now())
}

func (s *sim) readCopy(c copyOfBucket) {
	ctx, story := s.T.Context(), fmt.Sprint(s.world, "\n", s.story(nil, 0, never))
	opened, err := backup.Open(ctx, c.Bucket, s.archive.Keys)
	require.NoError(s.T, err, story)
	contents, err := opened.Check(ctx)
	require.NotErrorIs(s.T, err, kvstore.ErrCorrupt, story)
	c.promised = c.timeOwed(s.archive.Keep, contents)
	times := []time.Time{c.promised}
	for range 12 {
		if k := oneOf(s.dice, s.keys...); len(k.ops) > 0 {
			times = append(times, s.epoch.Add(oneOf(s.dice, k.ops...).end+s.slack()+time.Millisecond))
		}
		times = append(times, c.promised.Add(-s.dice.upTo(c.promised.Sub(s.epoch).Abs()+1)))
	}
	time.Sleep(min(time.Until(c.promised), 5*time.Second))
	for i, at := range times {
		if at.After(c.promised) {
			continue
		}
		snapshot := opened.At(at)
		reached, err := snapshot.Reached(ctx)
		if i > 0 && errors.Is(err, kvstore.ErrDataLoss) {
			s.archive.refused++
			continue
		}
		require.NoError(s.T, err, "the status has promised %v\n%s", c.promised, story)
		if i == 0 { // the status knows that the nodes have stayed idle
			reached = at
		}
		s.compare("archived", snapshot, reached, at)
	}
}

// slack is by how much the archive's times may differ from the true ones. The stamps of a node whose clock is far
// behind run an eighth slower until it compares clocks again. The manual allows no more than MaxClockOffset.
func (s *sim) slack() time.Duration {
	const maxClockOffset = 500 * time.Millisecond
	slack := 3*time.Millisecond + s.margin().early
	if s.happened(calendar) {
		slack += clockMemory / 8
	}
	return min(slack, maxClockOffset)
}

// compare judges each key of a state like a read at Quorum that has lasted from one time to another.
func (s *sim) compare(name string, kv kvstore.KV, from, to time.Time) {
	items := map[string]kvstore.Item{}
	for it, err := range kv.Scan(s.T.Context()) {
		require.NoError(s.T, err)
		items[it.Key] = it
	}
	start := s.archive.firstAt(from.Sub(s.epoch) - s.slack())
	s.judgeImported(name, items, start, to.Sub(s.epoch)+s.slack())
	for _, k := range s.keys {
		if len(k.ops) == 0 || k.kind == mutex {
			continue
		}
		o := &op{name: name, key: k, node: byClient, level: kvstore.Quorum, start: start, end: to.Sub(s.epoch) + s.slack(), waits: true, lagging: true}
		o.saw, o.outcome = (&caller{s: s}).see(o, items[k.name]), kvstore.Applied
		k.restored = append(k.restored, o)
		s.archive.states++
	}
}

// judgeRestored holds the states of a key against its calls. They are in no order with these, since a state may
// have a write that no majority has seen.
func (s *sim) judgeRestored(k *key) {
	for _, p := range promises {
		if k.restored != nil && slices.Contains(p.on, k.kind) && p.name != "order" && p.name != "progress" {
			p.judge(s, slices.Concat(k.ops, k.restored), func(o *op, why string) {
				if slices.Contains(k.restored, o) {
					s.violates(o, "archive: "+p.name, why)
				}
			})
		}
	}
}
