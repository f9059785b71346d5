package nodetest

import (
	"bytes"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// A journal is a log to look at while it is written.
type journal struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (j *journal) Write(b []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.text.Write(b)
}

func (j *journal) count(text string) int {
	j.mu.Lock()
	defer j.mu.Unlock()
	return bytes.Count(j.text.Bytes(), []byte(text))
}

// TestSimStrangers: a node that lost its disk and starts without seeds forms a cluster of its
// own. It cannot know, but the others do and say so, once; so does a node whose seeds belong
// to another cluster than its directory. With seeds it would have its place again.
func TestSimStrangers(t *testing.T) {
	var logs [3]journal
	alone := false
	o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
		o.Logger = slog.New(slog.NewTextHandler(&logs[i], nil))
		if alone {
			o.Seeds, o.Seed = nil, 2 // the first cluster was drawn from another one
		}
	}}
	simulate(t, 1, o, func(c *kvtest.Cluster) {
		waitMembers(c, 3)
		c.Settle()
		c.Crash(0)
		c.LoseDisk(0)
		alone = true
		c.Restart(0)
		time.Sleep(2 * time.Minute)
		require.Equal(c.T, 1, logs[1].count("at a member's address answers a node of another cluster"))
		require.Equal(c.T, 1, logs[2].count("at a member's address answers a node of another cluster"))
		alone = false // too late: the directory is of its cluster
		c.Crash(0)
		c.Restart(0)
		time.Sleep(2 * time.Minute)
		require.Equal(c.T, 1, logs[0].count("a seed belongs to another cluster"))
	})
}

// TestSimClockReported: a node whose clock is wrong says so, and when it is right again.
func TestSimClockReported(t *testing.T) {
	var log journal
	o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
		if i == 1 {
			o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		}
	}}
	simulate(t, 1, o, func(c *kvtest.Cluster) {
		waitMembers(c, 3)
		c.Settle()
		c.Skew(1, 10*time.Second)
		time.Sleep(20 * time.Second)
		require.Equal(c.T, 1, log.count("clock of this node is far from"))
		c.Skew(1, 0)
		time.Sleep(20 * time.Second)
		require.Equal(c.T, 1, log.count("clock of this node is right again"))
	})
}

// TestMovedMember: a member does not start as one of another data centre, where its ring does
// not have it.
func TestMovedMember(t *testing.T) {
	dir := t.TempDir()
	db, err := kvstore.Open(dir, &kvstore.Options{DataCenter: "a", Zone: "z"})
	require.NoError(t, err)
	ready(t, db)
	require.NoError(t, db.Close())
	for _, o := range []*kvstore.Options{nil, {DataCenter: "b", Zone: "z"}, {DataCenter: "a"}, {DataCenter: "a", Zone: "z", Weight: 2}} {
		_, err := kvstore.Open(dir, o)
		require.ErrorIs(t, err, kvstore.ErrInvalid)
		require.ErrorContains(t, err, `joined with "a", "z" and 1`)
	}
	ready(t, open(t, dir, &kvstore.Options{DataCenter: "a", Zone: "z"}))
}
