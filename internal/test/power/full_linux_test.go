//go:build system || invariants

package power

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// TestDeletesOnFullVolume lets another program take the last byte of the volume. The node must still delete
// all of its keys, one by one, and they must stay deleted after a power cut.
func TestDeletesOnFullVolume(t *testing.T) {
	requireTorture(t)
	for _, fs := range fileSystems {
		t.Run(fs.name, func(t *testing.T) {
			w := newWorld(t, setup{fileSystem: fs, nodes: 1, fillVolume: true})
			w.strike(trap{fault: powerCut, phase: closing}, w.machines)
			w.fillVolume = false
			w.strike(trap{fault: kill, phase: writing}, w.machines) // The node has read its keys by then.
			w.shutDown()
		})
	}
}

// deleteOnFullVolume writes all keys, fills the volume, and deletes them.
func (n *node) deleteOnFullVolume(ctx context.Context) error {
	for from := 0; from < keys; from += pageKeys {
		tried := map[int]version{}
		for k := from; k < from+pageKeys; k++ {
			tried[k] = n.nextVersion()
		}
		if err := n.apply(ctx, tried); err != nil {
			return err
		}
		n.report(report{Acked: tried})
	}
	if err := fill(filepath.Join(n.Dir, "ballast")); err != nil {
		return err
	}
	for k := range keys {
		tried := map[int]version{k: n.nextVersion() + 1}
		n.report(report{Trying: tried})
		if err := n.db.Delete(ctx, n.key(k)); err != nil {
			return fmt.Errorf("after %d deletes: %w", k, err)
		}
		n.report(report{Acked: tried})
	}
	return nil
}

// fill makes a file that takes all free space. It begins again after each sync, which may free some.
func fill(name string) error {
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	defer f.Close()
	size := int64(0)
	for range 3 {
		for step := int64(64 << 20); step >= blockBytes; {
			switch err := unix.Fallocate(int(f.Fd()), 0, size, step); {
			case err == nil:
				size += step
			case errors.Is(err, syscall.ENOSPC):
				step /= 2
			case !errors.Is(err, syscall.EINTR):
				return err
			}
		}
		if err := unix.Syncfs(int(f.Fd())); err != nil {
			return err
		}
	}
	return nil
}
