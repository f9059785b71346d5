//go:build system || invariants

package power

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
)

// nodeVariable in the environment makes the test's binary a node. It holds a plan as JSON.
const nodeVariable = "KVSTORE_POWER_NODE"

const (
	keys     = 3000 // per node; no other node writes them
	writers  = 4    // the maximum per node; each has its own keys
	pageKeys = 100  // keys per GetMany call
	markKey  = -1   // the key written before each backup
	// retryEvery is how often a member of a cluster calls again while too many of the others are down.
	retryEvery = 50 * time.Millisecond
)

// A plan is the configuration of a node process.
type plan struct {
	Dir, Scratch string // only Dir is on the disk under test
	Index, Nodes int
	Seed         uint64
	Life         uint64 // counts the processes, so that no version is used twice
	MemoryBytes  int64
	SyncNever    bool
	FillVolume   bool    // see deleteOnFullVolume
	Restore      *backup // a backup to verify first, or nil
}

// A backup is an acknowledged backup. It must contain markKey at version Mark or later.
type backup struct {
	Dir  string
	Mark version
}

// A phase is what a node is doing. It goes through them again and again, until it is killed.
type phase string

const (
	opening   phase = "open" // includes reading all keys
	writing   phase = "write"
	backingUp phase = "backup" // beside the writers, in some rounds
	closing   phase = "close"
	closed    phase = "closed"
)

// A report is a line of a node's output, which is not on the disk under test. One field is set.
type report struct {
	Phase    phase           `json:",omitempty"` // begins when the node gets a line of input
	Trying   map[int]version `json:",omitempty"` // by key
	Acked    map[int]version `json:",omitempty"`
	Refused  map[int]version `json:",omitempty"` // writes that failed as NotApplied
	Read     []version       `json:",omitempty"` // the version of every key
	BackedUp *backup         `json:",omitempty"`
	Restored bool            `json:",omitempty"`
	Logged   string          `json:",omitempty"`
	Failed   string          `json:",omitempty"` // an error, acceptable only if the disk failed
	Wrong    string          `json:",omitempty"` // an incorrect result, never acceptable
}

// A node is the process that uses the store.
type node struct {
	plan
	db      *kvstore.DB
	input   *bufio.Reader
	version atomic.Uint64 // the last one that was used
	output  struct {
		sync.Mutex
		*json.Encoder
	}
}

// runNode is the main function of a node process. It returns when an essential call fails.
func runNode(settings string) {
	n := &node{input: bufio.NewReader(os.Stdin)}
	n.output.Encoder = json.NewEncoder(os.Stdout)
	err := json.Unmarshal([]byte(settings), &n.plan)
	n.version.Store(n.Life << 32)
	random := rand.New(rand.NewPCG(n.Seed, n.Life))
	for err == nil {
		err = n.round(context.Background(), random)
	}
	n.report(report{Failed: err.Error()})
}

// round takes the node through its phases once.
func (n *node) round(ctx context.Context, random *rand.Rand) error {
	n.begin(opening)
	if err := n.open(ctx); err != nil {
		return fmt.Errorf("opening: %w", err)
	}
	if err := n.readAll(ctx); err != nil {
		return fmt.Errorf("reading: %w", err)
	}
	if err := n.restore(ctx); err != nil {
		return fmt.Errorf("restoring %s: %w", n.Restore.Dir, err)
	}

	n.begin(writing)
	if !n.FillVolume {
		n.work(ctx, random)
	} else if err := n.deleteOnFullVolume(ctx); err != nil {
		return err
	}

	n.begin(closing)
	if err := n.db.Close(); err != nil {
		return fmt.Errorf("closing: %w", err)
	}
	n.begin(closed)
	return nil
}

func (n *node) report(r report) {
	n.output.Lock()
	defer n.output.Unlock()
	if err := n.output.Encode(r); err != nil {
		os.Exit(0) // The test is gone.
	}
}

// begin waits until the test lets a phase begin.
func (n *node) begin(p phase) {
	n.report(report{Phase: p})
	if _, err := n.input.ReadString('\n'); err != nil {
		os.Exit(0) // The test is gone.
	}
}

// Write reports a line of the store's log.
func (n *node) Write(line []byte) (int, error) {
	n.report(report{Logged: string(bytes.TrimSpace(line))})
	return len(line), nil
}

func (n *node) open(ctx context.Context) (err error) {
	o := &kvstore.Options{MemoryBytes: n.MemoryBytes, Logger: slog.New(slog.NewTextHandler(n, &slog.HandlerOptions{Level: slog.LevelWarn}))}
	if n.SyncNever {
		o.Sync = kvstore.SyncNever
	}
	if n.Nodes == 1 {
		o.MaxRequest = patience // for a machine that others keep busy
	} else {
		for i := range n.Nodes {
			o.Seeds = append(o.Seeds, fmt.Sprint("127.0.0.1:", 23001+i)) // The network is the test's own.
		}
		o.NodeID, o.Listen, o.Expect = fmt.Sprint("n", n.Index), o.Seeds[n.Index], n.Nodes
	}
	n.db, err = kvstore.Open(filepath.Join(n.Dir, "node"), o)
	if err != nil {
		return err
	}
	return n.db.Ready(ctx)
}

func (n *node) key(k int) string { return fmt.Sprintf("%d/%d", n.Index, k) }

// value returns the bytes of key k at version v. They begin with the version and are half compressible. Most values
// are small, but ten keys have up to 1 MiB.
func value(k int, v version) []byte {
	var seed [32]byte
	binary.LittleEndian.PutUint64(seed[:], uint64(v))
	binary.LittleEndian.PutUint64(seed[8:], uint64(k))
	source := rand.NewChaCha8(seed)
	most := uint64(300)
	switch {
	case k%300 == 7:
		most = 1<<20 - 8
	case k%3 == 0:
		most = 9000
	}
	b := make([]byte, 8+(source.Uint64()%most)>>(source.Uint64()%3))
	_, _ = source.Read(b[:len(b)/2])
	binary.LittleEndian.PutUint64(b, uint64(v))
	return b
}

// versionOf returns the version in an item, and reports to the test if the item's bytes were never written.
func (n *node) versionOf(k int, item kvstore.Item) version {
	if !item.Found() {
		return absent
	}
	var head [8]byte
	copy(head[:], item.Value)
	v := version(binary.LittleEndian.Uint64(head[:]))
	if !bytes.Equal(item.Value, value(k, v)) {
		n.report(report{Wrong: fmt.Sprintf("the bytes of key %d were never written", k)})
	}
	return v
}

func (n *node) readAll(ctx context.Context) error {
	var seen []version
	for len(seen) < keys {
		var names []string
		for i := range pageKeys {
			names = append(names, n.key(len(seen)+i))
		}
		items, err := n.db.GetMany(ctx, names)
		if err != nil && n.Nodes == 1 {
			return err
		}
		if err != nil {
			n.report(report{Logged: "a read has failed: " + err.Error()})
			time.Sleep(retryEvery)
			continue
		}
		for _, item := range items {
			seen = append(seen, n.versionOf(len(seen), item))
		}
	}
	n.report(report{Read: seen})
	return nil
}

// work runs one writer or several, and sometimes a backup beside them.
func (n *node) work(ctx context.Context, random *rand.Rand) {
	var running sync.WaitGroup
	calls := 3 << random.IntN(7)
	for writer := range pick(random, 1, writers) {
		own := rand.New(rand.NewPCG(random.Uint64(), 0))
		running.Go(func() { n.write(ctx, own, writer, calls) })
	}
	if random.IntN(3) == 0 {
		n.backUp(ctx, random)
	}
	running.Wait()
}

// write runs one writer for the given number of calls.
func (n *node) write(ctx context.Context, random *rand.Rand, writer, calls int) {
	for range calls {
		tried, err := n.call(ctx, random, writer)
		if err == nil {
			n.report(report{Acked: tried})
			continue
		}
		if len(tried) == 1 && kvstore.OutcomeOf(err) == kvstore.NotApplied {
			n.report(report{Refused: tried})
		}
		if n.Nodes == 1 && !errors.Is(err, kvstore.ErrOverloaded) {
			n.report(report{Failed: "writing: " + err.Error()})
			return
		}
		time.Sleep(retryEvery)
	}
}

// call makes one random write and returns the versions that it tried to write.
func (n *node) call(ctx context.Context, random *rand.Rand, writer int) (tried map[int]version, err error) {
	k, v := n.drawKey(random, writer), n.nextVersion()
	tried = map[int]version{k: v}
	switch kind := random.IntN(20); {
	case kind < 3:
		tried[k] = v + 1
		n.report(report{Trying: tried})
		err = n.db.Delete(ctx, n.key(k))
	case kind < 5:
		n.report(report{Trying: tried})
		_, err = n.db.Update(ctx, n.key(k), func(kvstore.Item) ([]byte, error) { return value(k, v), nil })
	case kind < 7:
		for range random.IntN(40) {
			tried[n.drawKey(random, writer)] = v
		}
		err = n.apply(ctx, tried)
	default:
		n.report(report{Trying: tried})
		_, err = n.db.Put(ctx, n.key(k), value(k, v))
	}
	return tried, err
}

// apply puts several keys in one batch.
func (n *node) apply(ctx context.Context, versions map[int]version) error {
	var batch kvstore.Batch
	for k, v := range versions {
		batch.Put(n.key(k), value(k, v))
	}
	n.report(report{Trying: versions})
	return n.db.Apply(ctx, &batch)
}

// drawKey picks one of a writer's keys, favouring low keys. The assignment of keys to writers rotates with each
// process.
func (n *node) drawKey(random *rand.Rand, writer int) int {
	return random.IntN(1+random.IntN(keys/writers))*writers + (writer+int(n.Life))%writers
}

func (n *node) nextVersion() version { return version(n.version.Add(2)) }

// backUp makes a checkpoint of hard links, or adds to a series of backups.
func (n *node) backUp(ctx context.Context, random *rand.Rand) {
	b := &backup{Dir: filepath.Join(n.Dir, "series"), Mark: n.nextVersion()}
	if _, err := n.db.Put(ctx, n.key(markKey), value(markKey, b.Mark), kvstore.All); err != nil {
		return // The writers report unexpected write failures.
	}
	n.begin(backingUp)
	defer n.begin(writing)
	older, err := filepath.Glob(filepath.Join(n.Dir, "checkpoint-*"))
	if err != nil {
		panic(err)
	}
	if random.IntN(2) == 0 {
		b.Dir = filepath.Join(n.Dir, fmt.Sprint("checkpoint-", b.Mark))
		err = n.db.Checkpoint(ctx, b.Dir)
	} else {
		_, err = n.db.BackupIncremental(ctx, b.Dir, 2)
	}
	if err != nil {
		n.report(report{Failed: "backing up: " + err.Error()})
		return
	}
	n.report(report{BackedUp: b})
	for _, dir := range older {
		_ = os.RemoveAll(dir) // The next backup tries again.
	}
}

// restore checks the last backup that was acknowledged before the power went.
func (n *node) restore(ctx context.Context) error {
	if n.Restore == nil {
		return nil
	}
	if err := os.RemoveAll(n.Scratch); err != nil {
		return err
	}
	// Each member checks only its own backup.
	if err := kvstore.Restore(n.Scratch, []string{n.Restore.Dir}, &kvstore.RestoreOptions{AllowPartial: n.Nodes > 1}); err != nil {
		return err
	}
	db, err := kvstore.Open(n.Scratch, &kvstore.Options{MaxRequest: patience})
	if err != nil {
		return err
	}
	item, err := db.Get(ctx, n.key(markKey))
	if err := errors.Join(err, db.Close()); err != nil {
		return err
	}
	if n.versionOf(markKey, item) < n.Restore.Mark {
		n.report(report{Wrong: fmt.Sprintf("the backup %s lacks a write from before it", n.Restore.Dir)})
	}
	n.Restore = nil
	n.report(report{Restored: true})
	return nil
}

// pick draws one of the choices.
func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }
