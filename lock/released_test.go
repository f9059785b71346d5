//go:build unix

package lock_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/lock"
)

// Contenders of version 0.3.0 know nothing of the queue, and those up to 0.5.0 nothing of notes. They share a
// lock with contenders that have both.
func TestOneHolderBesideReleasedContenders(t *testing.T) {
	effort.SkipInQuickRun(t)
	if testing.Short() {
		t.Skip("it builds a released version")
	}
	for _, version := range []string{"0.3.0", "0.5.0"} {
		t.Run(version, func(t *testing.T) { contendWith(t, launch.BuildAgainstRelease(t, "testdata/contender", version)) })
	}
}

// contendWith takes turns at a lock with two processes of the program.
func contendWith(t *testing.T, program string) {
	db, err := kvstore.Open("", &kvstore.Options{Listen: "127.0.0.1:0", MemoryBytes: 32 << 20})
	require.NoError(t, err)
	defer db.Close()

	const turns = 40
	var (
		holders    atomic.Int32
		last       atomic.Uint64
		contenders sync.WaitGroup
	)
	limit := within(t, 2*time.Minute)
	note := []byte("a note\nof two lines")
	work := func(token uint64, note []byte) {
		assert.EqualValues(t, 1, holders.Add(1))
		assert.Greater(t, token, last.Swap(token))
		_, err := lock.Try(limit, db, name, time.Minute)
		assert.ErrorIs(t, err, lock.ErrHeld)
		toldNote, toldToken, err := lock.Holder(limit, db, name)
		assert.NoError(t, err)
		assert.Equal(t, note, toldNote)
		assert.Equal(t, token, toldToken)
		holders.Add(-1)
	}
	// All begin behind one holder, so that the turns of both versions mix.
	first, err := lock.AcquireWithNote(limit, db, name, time.Minute, note)
	require.NoError(t, err)
	var started sync.WaitGroup
	for range 2 {
		old := exec.CommandContext(limit, program, db.Addr())
		old.Stderr = os.Stderr
		in, inErr := old.StdinPipe()
		out, outErr := old.StdoutPipe()
		require.NoError(t, errors.Join(inErr, outErr, old.Start()))
		started.Add(1)
		contenders.Go(func() {
			_, err := fmt.Fscanln(out)
			started.Done()
			for i := 0; i < turns && assert.NoError(t, err); i++ {
				var token uint64
				fmt.Fprintln(in)
				_, err = fmt.Fscanln(out, &token)
				work(token, nil)
				fmt.Fprintln(in)
			}
			assert.NoError(t, errors.Join(err, in.Close(), old.Wait()))
		})
		contenders.Go(func() {
			for range turns {
				l, err := lock.AcquireWithNote(limit, db, name, time.Minute, note)
				if !assert.NoError(t, err) {
					return
				}
				work(l.Token(), note)
				assert.NoError(t, l.Release(ctx))
			}
		})
	}
	started.Wait()
	assert.NoError(t, first.Release(ctx))
	contenders.Wait()
}
