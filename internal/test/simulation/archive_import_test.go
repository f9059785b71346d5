//go:build system || invariants

package simulation

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/kvtest"
)

// This file adds bulk imports to the simulation. The ordinary callers keep overwriting their keys, which would hide
// a write that the archive dropped, and their values never fill a node's archive buffer. An import instead writes
// each large value to its own key, and deletes some of those keys once.

// bufferBytes is the size of a simulated node's archive buffer.
const bufferBytes = 1 << 20

// imports holds the state of a world's bulk imports.
type imports struct {
	left int // the number of imports that may still run
	keys []*importedKey
}

type importedKey struct {
	name        string
	value       []byte
	put, delete importCall
}

// An importCall records when a call began and when it was acknowledged. Either time may be the constant never.
type importCall struct{ began, acknowledged time.Duration }

// importing wraps a generator of worlds with an archive, so that most of them run one or two imports.
func importing(draw func(dice) world) func(dice) world {
	return func(d dice) world {
		w := draw(d)
		w.archive.imports = &imports{left: oneOf(d, 0, 1, 1, 2)}
		return w
	}
}

func (i *imports) isDue(d dice) bool { return i != nil && i.left > 0 && d.oneIn(2) }

var importTroubles = []struct {
	name string
	kvtest.BucketFaults
}{
	{"a sound bucket", kvtest.BucketFaults{}},
	{"a bucket that is away", kvtest.BucketFaults{Away: true}},
	{"a bucket that hangs", kvtest.BucketFaults{Delay: time.Hour}},
	{"a slow link", kvtest.BucketFaults{BytesPerSecond: 30 << 10}},
	{"a bucket that throttles", kvtest.BucketFaults{RequestsPerSecond: 1, Delay: 50 * time.Millisecond}},
	{"a bucket that loses answers", kvtest.BucketFaults{LosesAnswers: true}},
}

// playImport runs an import under a bucket fault, and possibly the world's other faults. The bucket fault may last
// until the GC horizons have passed the import. The bucket is then copied while the nodes catch up.
func (s *sim) playImport() {
	a, trouble := s.archive, oneOf(s.dice, importTroubles...)
	a.imports.left--
	s.mendAll()
	h := &harm{fault: fault{name: "import", hits: bucket}, from: s.Now(), to: never, note: "with " + trouble.name}
	s.harms = append(s.harms, h)
	var others []fault
	if s.dice.oneIn(2) {
		others = slices.DeleteFunc(slices.Clone(s.faults), func(f fault) bool { return f.hits == bucket })
	}
	a.bucket.SetFaults(trouble.BucketFaults)
	over, d := make(chan time.Time), s.dice.fork()
	go func() {
		defer close(over)
		s.importKeys(d)
	}()
	s.storm(others, over)
	s.mendAll()
	time.Sleep(oneOf(s.dice, 0, 12*time.Second, 50*time.Second, 50*time.Second))
	a.bucket.SetFaults(kvtest.BucketFaults{})
	h.to = s.Now()
	s.storm(others, time.After(s.dice.upTo(5*time.Second)))
	s.copyBucket()
}

// importKeys writes enough data to fill each owner's archive buffer about twice.
func (s *sim) importKeys(d dice) {
	const valueBytes = 40 << 10
	all, pause := s.archive.imports, d.upTo(200*time.Millisecond)
	for range 2 * bufferBytes / valueBytes * max(s.nodes, 3) / 3 {
		name := fmt.Sprint("imported/", len(all.keys))
		k := &importedKey{name: name, value: bytes.Repeat([]byte(name), valueBytes/len(name)), delete: importCall{never, never}}
		for i := range valueBytes / 8 {
			// Only an eighth of the value is random. The rest compresses, which keeps disks and links idle.
			k.value[i] = byte(d.Uint32())
		}
		all.keys = append(all.keys, k)
		k.put = s.writeOnce(d, func(kv kvstore.KV) error {
			_, err := kv.Put(s.T.Context(), k.name, k.value, kvstore.Quorum)
			return err
		})
		if old := oneOf(d, all.keys...); d.oneIn(4) && old.put.acknowledged != never && old.delete.began == never {
			old.delete = s.writeOnce(d, func(kv kvstore.KV) error { return kv.Delete(s.T.Context(), old.name, kvstore.Quorum) })
		}
		time.Sleep(d.upTo(pause))
	}
}

func (s *sim) writeOnce(d dice, call func(kvstore.KV) error) importCall {
	w := importCall{s.Now(), never}
	if running := s.Running(); len(running) > 0 && call(oneOf(d, running...)) == nil {
		w.acknowledged = s.Now()
	}
	return w
}

// judgeImported checks the imported keys in items. They must reflect every write acknowledged before the interval
// [from, to], and no write that began after it.
func (s *sim) judgeImported(state string, items map[string]kvstore.Item, from, to time.Duration) {
	if s.archive.imports == nil {
		return
	}
	var wrong []string
	for _, k := range s.archive.imports.keys {
		switch it := items[k.name]; {
		case !it.Found() && k.put.acknowledged < from && k.delete.began > to:
			wrong = append(wrong, fmt.Sprintf("%s is missing, which was written at %v", k.name, k.put.acknowledged))
		case !it.Found():
		case k.delete.acknowledged < from:
			wrong = append(wrong, fmt.Sprintf("%s is there, which was deleted at %v", k.name, k.delete.acknowledged))
		case k.put.began > to || !bytes.Equal(it.Value, k.value):
			wrong = append(wrong, k.name+" has a value that nobody had written")
		}
	}
	if wrong != nil {
		s.T.Fatalf("BROKEN archive: imports (%d keys) in the state %s between %v and %v: %s\n%v\n%s", len(wrong), state, from, to, wrong[0], s.world, s.story(nil, 0, never))
	}
}

// compareWithCluster checks that Archive.Compare raises no false alarm for an archive that passes the other checks.
// A key may differ if a single owner could have archived a write and then lost it with its disk or partition.
func (s *sim) compareWithCluster() {
	if s.archive.imports == nil { // Other worlds may also lose acknowledged writes.
		return
	}
	excused := map[string]bool{}
	for _, k := range s.keys {
		excused[k.name] = k.loose || k.unknown > 0 || k.kind == mutex
	}
	for _, k := range s.archive.imports.keys {
		excused[k.name] = k.put.acknowledged == never || k.delete.began != never && k.delete.acknowledged == never
	}
	mayLose := s.happened(disk) || s.happened(placement)
	opened, err := backup.Open(s.T.Context(), s.archive.bucket, s.archive.Keys)
	require.NoError(s.T, err)
	found, err := opened.Compare(s.T.Context(), s.Running()[0].DB(), &backup.CompareOptions{Differs: func(d backup.Difference) {
		require.True(s.T, mayLose && excused[d.Key], "%v\n%v\n%s", d, s.world, s.story(nil, 0, never))
	}})
	if found.Differing == 0 {
		require.NoError(s.T, err)
	}
}
