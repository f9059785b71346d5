package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"example.com/kvstore"
)

const (
	// bulkWriters is the number of goroutines that fill the cluster or delete from it.
	bulkWriters = 8
	// statusDelay is how long a change of the members takes to show in the status.
	statusDelay = 3 * time.Second
)

// archiveKey is the environment variable that makes the members encrypt the archive, as they would in production.
var archiveKey = "KVSTORE_ARCHIVE_KEY=" + strings.Repeat("0123456789abcdef", 4)

// A heavyTrial takes a cluster with far more data than memory through failures and changes, under a checked load.
type heavyTrial struct {
	*fleet
	load *checkedLoad
	// liveKeys is the number of keys that the cluster must hold.
	liveKeys int
}

// A phase is one step of a heavyTrial, and one row of its output. Phases that depend on each other have the same
// name up to the colon.
type phase struct {
	name string
	do   func(context.Context) error
}

// measureHeavy fills three members by ordinary puts, runs the selected phases, and restores the archive.
func (r *run) measureHeavy(ctx context.Context) error {
	if r.value < minCheckedValueBytes || r.keys < minCheckedKeys {
		return fmt.Errorf("heavy needs a -value of at least %d and at least %d -keys", minCheckedValueBytes, minCheckedKeys)
	}
	f, err := r.newFleet()
	if err != nil {
		return err
	}
	defer f.stop()
	h := &heavyTrial{fleet: f, load: newCheckedLoad(r), liveKeys: r.keys}
	if r.archive {
		if err := os.Mkdir(h.bucketDir(), 0o755); err != nil {
			return err
		}
		f.env = []string{archiveKey, "KVSTORE_ARCHIVE=file://" + h.bucketDir()}
	}
	if _, err := f.bootstrap(ctx, 3); err != nil {
		return err
	}
	fmt.Fprintln(r.out, phaseHeader)
	if err := h.measurePhase(ctx, phase{"fill", h.putAllKeys}); err != nil {
		return err
	}
	if err := h.measureUnderLoad(ctx); err != nil {
		return err
	}
	if !r.archive || !r.phases.MatchString("restore") {
		return nil
	}
	return h.measureRestore(ctx)
}

func (h *heavyTrial) bucketDir() string { return filepath.Join(h.dir, "bucket") }

// measureUnderLoad runs the selected phases between the fill and the restore.
func (h *heavyTrial) measureUnderLoad(ctx context.Context) error {
	stop := h.load.start(ctx, h.client)
	defer stop()
	wait := func(d time.Duration) func(context.Context) error {
		return func(ctx context.Context) error { return pause(ctx, d) }
	}
	for _, p := range []phase{
		{"after", wait(2 * h.idle)},
		{"steady", wait(h.idle)},
		{"restart", h.restartSecondMember},
		{"away", h.keepSecondMemberDown},
		{"away: back", h.restartSecondMember},
		{"lost disk", h.replaceThirdDisk},
		{"join", h.addFourthMember},
		{"join: rest", wait(h.idle)},
		{"delete", h.deleteMostKeys},
		{"scan", h.scanKeys},
	} {
		group, _, _ := strings.Cut(p.name, ":")
		if !h.phases.MatchString(group) {
			continue
		}
		if err := h.measurePhase(ctx, p); err != nil {
			return err
		}
	}
	return nil
}

func (h *heavyTrial) putAllKeys(ctx context.Context) error {
	return splitAmongWriters(bulkWriters, 0, h.keys, func(from, to int) error {
		return putKeys(ctx, h.client, from, to, h.value)
	})
}

// deleteMostKeys deletes three quarters of the keys, none of which the load uses.
func (h *heavyTrial) deleteMostKeys(ctx context.Context) error {
	h.liveKeys = h.keys / 4
	return splitAmongWriters(bulkWriters, h.liveKeys, h.keys, func(from, to int) error {
		return applyBatches(ctx, h.client, from, to, kvstore.MaxBatch, func(b *kvstore.Batch, i int) { b.Delete(key(i)) })
	})
}

func (h *heavyTrial) scanKeys(ctx context.Context) error {
	_, err := digestStore(ctx, h.client, h.liveKeys, kvstore.KeysOnly)
	return err
}

func (h *heavyTrial) keepSecondMemberDown(ctx context.Context) error {
	h.killMember(1)
	return pause(ctx, h.outage)
}

func (h *heavyTrial) restartSecondMember(ctx context.Context) error {
	h.killMember(1)
	return h.startAndAwaitMember(ctx, 1)
}

func (h *heavyTrial) replaceThirdDisk(ctx context.Context) error {
	h.killMember(2)
	if err := os.RemoveAll(h.members[2].dir); err != nil {
		return err
	}
	return h.startAndAwaitMember(ctx, 2)
}

func (h *heavyTrial) addFourthMember(ctx context.Context) error {
	return h.startAndAwaitMember(ctx, 3)
}

func (h *heavyTrial) killMember(i int) {
	h.load.noteKill()
	h.members[i].kill()
}

// startAndAwaitMember starts member i, and waits until no member lacks data or has hints to deliver.
func (h *heavyTrial) startAndAwaitMember(ctx context.Context, i int) error {
	if err := h.startMember(ctx, i); err != nil {
		return err
	}
	if err := pause(ctx, statusDelay); err != nil {
		return err
	}
	return h.await(ctx, time.Second, func() error {
		for _, m := range h.members {
			s, err := h.client.Node(m.Node).Status(ctx)
			if err != nil {
				return err
			}
			if s.AtRisk > 0 || s.HintAge > 0 || s.CatchUpAge > 0 {
				return fmt.Errorf("the cluster is still catching up:\n%v", s)
			}
			if err := checkHealthy(s, len(h.members)); err != nil {
				return err
			}
		}
		return nil
	})
}

// measureRestore stops the cluster, restores its archive into one new node, and checks that this node has the same
// keys and values.
func (h *heavyTrial) measureRestore(ctx context.Context) error {
	want, err := digestStore(ctx, h.client, h.liveKeys)
	if err != nil {
		return err
	}
	if err := h.awaitArchive(ctx, time.Now()); err != nil {
		return err
	}
	h.stop()
	evictIdleFiles(h.bucketDir(), 0)

	restored := &fleet{run: h.run, prefix: "restored", env: []string{archiveKey, "KVSTORE_RESTORE_FROM=file://" + h.bucketDir()}}
	defer restored.stop()
	began := time.Now()
	if _, err := restored.bootstrap(ctx, 1); err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	took := time.Since(began)
	u := restored.members[0].usage()
	got, err := digestStore(ctx, restored.client, h.liveKeys)
	if err != nil {
		return fmt.Errorf("restore: %w", err)
	}
	if got != want {
		return errors.New("restore: the keys or values differ from the cluster's")
	}
	h.printRow("restore", took, u.cpu, "%.1f GB read; memory at most %.0f MB; all %d keys equal the cluster's",
		u.readGB, u.peak, h.liveKeys)
	return nil
}

// awaitArchive waits until the archive can restore the given time.
func (h *heavyTrial) awaitArchive(ctx context.Context, until time.Time) error {
	return h.await(ctx, time.Second, func() error {
		s, err := h.client.Status(ctx)
		if err == nil && s.Archive.RestorableUntil.Before(until) {
			return fmt.Errorf("the archive is behind:\n%v", s)
		}
		return err
	})
}
