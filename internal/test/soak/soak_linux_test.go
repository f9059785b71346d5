//go:build system || invariants

package soak

import (
	"encoding/json"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/launch"
)

var length = flag.Duration("soak", 0, "how long TestSoak runs; it is skipped without this")

const progressEvery = 2 * time.Minute

func TestSoak(t *testing.T) {
	if *length == 0 {
		t.Skip(`takes hours; runs with "make soak"`)
	}
	require.GreaterOrEqual(t, *length, 4*longestGap, "each quarter needs samples; give -soak a longer time")
	bucketDir := filepath.Join(t.TempDir(), "bucket")
	nodes := startNodes(t, bucketDir)

	r := record{length: *length}
	var shown time.Duration
	for last := time.Now(); r.elapsed < r.length; {
		progress := r.sample(t, nodes, bucketDir)
		if r.elapsed >= shown {
			t.Logf("after %v, at %s:\n%s", r.elapsed.Round(time.Second), time.Now().Format(time.TimeOnly), progress)
			shown += progressEvery
		}

		time.Sleep(sampleEvery)
		now, quarter := time.Now(), r.quarter()
		r.advance(now.Sub(last))
		last = now
		if r.quarter() > quarter {
			t.Logf("the levels by quarter of the run:\n%s", r.table())
		}
	}

	assert.Empty(t, r.rising(), "these are not level in the second half")
	for _, n := range nodes {
		rep := n.report(t)
		t.Logf("%s: steps %v, of which failed %v", n.ID, rep.Steps, rep.Failed)
		for _, job := range jobs {
			// A cluster that does nothing would be level too.
			succeeded, due := rep.Steps[job.name]-rep.Failed[job.name], int(r.length/job.every)
			assert.Greater(t, succeeded, due*3/4, "%s: too few steps of %s have succeeded", n.ID, job.name)
		}
		assert.NoError(t, n.In.Close())
	}
	for _, n := range nodes {
		assert.NoError(t, n.Wait(), "%s has not closed well", n.ID)
	}
}

// sample adds the present values to the record, and describes them.
func (r *record) sample(t *testing.T, nodes []*node, bucketDir string) (progress string) {
	for _, n := range nodes {
		rep, diskMB := n.report(t), megabytesIn(n.Dir)
		r.add(n.ID, heap, rep.HeapMB)
		r.add(n.ID, resident, rep.ResidentMB)
		r.add(n.ID, memtables, rep.MemtablesMB)
		r.add(n.ID, recordCache, rep.CacheMB)
		r.add(n.ID, goRuntime, rep.RuntimeMB)
		r.add(n.ID, program, rep.ProgramMB)
		r.add(n.ID, disk, diskMB)
		r.add(n.ID, goroutines, float64(rep.Goroutines))
		r.add(n.ID, descriptors, float64(rep.Descriptors))
		progress += fmt.Sprintf("%s: heap %.1f MB, resident %.0f MB (memtables %.0f, cache %.0f, Go runtime %.0f), "+
			"disk %.0f MB, %d goroutines, %d descriptors, failed %v\n",
			n.ID, rep.HeapMB, rep.ResidentMB, rep.MemtablesMB, rep.CacheMB, rep.RuntimeMB,
			diskMB, rep.Goroutines, rep.Descriptors, rep.Failed)
	}
	bucketMB := megabytesIn(bucketDir)
	r.add("all", bucket, bucketMB)
	return progress + fmt.Sprintf("bucket %.0f MB", bucketMB)
}

// A node is the test's end of a node's process.
type node struct {
	settings
	*launch.Process
	reports *json.Decoder
}

// startNodes returns when all three are ready and have begun their load.
func startNodes(t *testing.T, bucketDir string) (nodes []*node) {
	addrs := []string{launch.FreeAddr(t), launch.FreeAddr(t), launch.FreeAddr(t)}
	for i, addr := range addrs {
		s := settings{ID: fmt.Sprint("n", i), Dir: t.TempDir(), Addr: addr, Seeds: addrs, BucketDir: bucketDir}
		encoded, err := json.Marshal(s)
		require.NoError(t, err)
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), nodeVariable+"="+string(encoded))
		p := launch.Start(t, s.ID, cmd)
		nodes = append(nodes, &node{s, p, json.NewDecoder(p.Out)})
	}
	for _, n := range nodes {
		n.report(t)
	}
	return nodes
}

// report asks the node how it is, and fails the test if it has had wrong answers.
func (n *node) report(t *testing.T) (rep report) {
	_, err := fmt.Fprintln(n.In)
	require.NoError(t, err, "%s has ended", n.ID)
	require.NoError(t, n.reports.Decode(&rep), "%s has ended", n.ID)
	for _, wrong := range rep.Wrong {
		t.Errorf("%s: %s", n.ID, wrong)
	}
	return rep
}

// megabytesIn is the space that a directory takes. Files that go away meanwhile do not count.
func megabytesIn(dir string) float64 {
	var blocks int64
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			blocks += info.Sys().(*syscall.Stat_t).Blocks
		}
		return nil
	})
	return float64(blocks) * 512 / 1e6
}
