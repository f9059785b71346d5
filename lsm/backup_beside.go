package lsm

import (
	"context"
	"errors"
	"path"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/lsm/vfs"
)

// Sharing tells where the tables of a backup came from.
type Sharing struct {
	// Copied bytes were written, and Shared ones are hard links to the earlier backup.
	Copied, Shared int64
	// Unlinked says that the volume made no hard link to some table, which was therefore copied.
	Unlinked bool
	// Damage is the first thing that was found wrong with the earlier backup. The new one is without it.
	Damage error
}

// BackupBeside is Backup that copies only the tables which the backup in the directory earlier
// lacks. The others become hard links to its files, which are read and verified for that. Each of
// the two can be opened, copied and removed by itself. earlier is not changed, and may be "".
func (t *Tree) BackupBeside(ctx context.Context, dir, earlier string) (Sharing, error) {
	dir, earlier = vfs.Abs(t.o.FS, dir), vfs.Abs(t.o.FS, earlier)
	b := beside{t: t, dir: earlier, has: map[table.Meta]bool{}}
	if earlier != "" {
		state, err := manifest.ReadCheckpoint(t.o.FS, earlier)
		if errors.Is(err, ErrExhausted) {
			return Sharing{}, err
		}
		b.Damage = err
		for i := 0; err == nil && i < len(state.Tables); i++ {
			b.has[state.Tables[i].Meta] = true
		}
	}
	err := t.checkpoint(ctx, dir, b.bring)
	return b.Sharing, err
}

// beside brings tables from an earlier backup where it can.
type beside struct {
	Sharing
	t   *Tree
	dir string
	// has goes by all properties, the hash among them: a tree that was restored from a copy uses
	// numbers again.
	has map[table.Meta]bool
}

func (b *beside) bring(ctx context.Context, f *tableFile, name string) error {
	if err := b.t.goesOn(ctx); err != nil {
		return err
	}
	sound, err := b.sound(f.Meta)
	if err != nil {
		return err
	}
	if sound {
		linked, err := b.t.link(path.Join(b.dir, base.TableName(f.ID)), name)
		if err != nil {
			return err
		}
		if linked {
			b.Shared += int64(f.Bytes)
			return nil
		}
		b.Unlinked = true
		clear(b.has) // to verify the others would be in vain
	}
	b.Copied += int64(f.Bytes)
	return b.t.copyTable(ctx, f, name)
}

// sound reports whether the earlier backup has a table. It reads all of it, and notes what is wrong
// with it. An error says nothing about the table.
func (b *beside) sound(m table.Meta) (bool, error) {
	if !b.has[m] {
		return false, nil
	}
	f, err := b.t.o.FS.Open(path.Join(b.dir, base.TableName(m.ID)))
	if err == nil {
		err = errors.Join(verifyTable(f, m), f.Close())
	}
	if errors.Is(err, ErrExhausted) {
		return false, err
	}
	if b.Damage == nil {
		b.Damage = err
	}
	return err == nil, nil
}
