package store

import (
	"errors"
	"io/fs"
	"log/slog"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/lsm/vfs/vfstest"
)

// An Open that is refused has opened the engine, which is then no checkpoint any more.
func TestCopyIsKnownAfterARefusedOpen(t *testing.T) {
	s := open(t)
	require.NoError(t, s.Checkpoint(t.Context(), "/copy", false, BackupMetadata{}))
	life := run.NewLifecycle(run.Settings{Clock: time.Now, Logger: slog.New(slog.DiscardHandler), MaxRequest: time.Second, MaxClockOffset: time.Second})
	right := s.cfg
	right.Dir = "/copy"
	otherName, otherCluster := right, right
	otherName.NodeID, otherCluster.Cluster = "b", "d"
	for _, wrong := range []Config{otherName, otherCluster} {
		_, err := Open(life, wrong)
		require.ErrorIs(t, err, errs.Incompatible)
	}
	copied, err := Open(life, right)
	require.NoError(t, err)
	defer func() { require.NoError(t, copied.Close()) }()
	require.True(t, copied.Self.FromBackup)
}

func TestCopyIsKnownAfterACrashInOpen(t *testing.T) {
	s := open(t)
	require.NoError(t, s.Checkpoint(t.Context(), "/copy", false, BackupMetadata{}))
	cfg, disk := s.cfg, s.cfg.FS.(*vfs.Mem).CrashSynced()
	var mu sync.Mutex
	var crashes []*vfs.Mem
	cfg.Dir, cfg.FS = "/copy", vfs.Faulty(disk, vfstest.CrashEach(disk, 1, func(_ vfs.Op, crashed *vfs.Mem) {
		mu.Lock()
		defer mu.Unlock()
		crashes = append(crashes, crashed)
	}))
	first, err := Open(s.life, cfg)
	require.NoError(t, err)
	require.NoError(t, first.Close())
	for i, crashed := range crashes {
		cfg.FS = crashed
		again, err := Open(s.life, cfg)
		require.NoError(t, err)
		require.NoError(t, again.Close())
		require.True(t, again.Self.FromBackup, "crash %d", i)
	}
}

func TestNoteThatStaysMakesNoCopy(t *testing.T) {
	s := open(t)
	require.NoError(t, s.Checkpoint(t.Context(), "/copy", false, BackupMetadata{}))
	cfg := s.cfg
	cfg.Dir = "/copy"
	note, err := loadMetadata(cfg.FS, cfg.Dir)
	require.NoError(t, err)
	for _, want := range []bool{true, false} {
		copied, err := Open(s.life, cfg)
		require.NoError(t, err)
		require.NoError(t, errors.Join(copied.ClearStartedFromBackupFlag(), copied.Close(), writeMetadata(cfg.FS, cfg.Dir, note)))
		require.Equal(t, want, copied.Self.FromBackup)
	}
}

func TestDirectoryOfBackupsIsNoNewNode(t *testing.T) {
	s := open(t)
	for _, name := range []string{"a", "data", "identity"} {
		set := s.cfg
		set.Dir = "/set-" + name
		require.NoError(t, s.Checkpoint(t.Context(), set.Dir+"/"+name, false, BackupMetadata{}))
		_, err := Open(s.life, set)
		require.ErrorIs(t, err, errs.Invalid)
		require.ErrorContains(t, err, set.Dir+"/"+name)
		names, err := set.FS.List(set.Dir)
		require.NoError(t, err)
		require.Equal(t, []string{name}, names, "nothing is written")
	}

	require.NoError(t, s.Checkpoint(t.Context(), s.cfg.Dir+"/monday", false, BackupMetadata{}))
	require.NoError(t, s.checkDirIsNotParentOfBackups(), "a node may keep backups in its directory")
}

func TestDirectoryOneLevelOffIsNoNewNode(t *testing.T) {
	cfg := open(t).cfg
	cfg.Dir = "/service/data"
	life := open(t).life
	s, err := Open(life, cfg)
	require.NoError(t, err)
	_, err = s.BackupIncremental(t.Context(), "/service/data/data", 1, BackupMetadata{})
	require.ErrorContains(t, err, "a directory of their own")
	require.NoError(t, s.Close())
	for _, dir := range []string{"/service", "/service/data/data", "/service/data/data/"} {
		before, err := cfg.FS.List(DataDir(path.Clean(dir)))
		off := cfg
		off.Dir = dir
		_, refusal := Open(life, off)
		require.ErrorIs(t, refusal, errs.Invalid)
		require.Regexp(t, `/service/data( does)?; open that directory`, refusal.Error())
		after, errAfter := cfg.FS.List(DataDir(path.Clean(dir)))
		require.Equal(t, []any{before, err}, []any{after, errAfter}, "nothing is written")
	}
}

// A copy writes to two volumes, so its error must tell which one is full.
func TestCopyNamesTheFullVolume(t *testing.T) {
	for full, other := range map[string]string{"/copy": "/node", "/node": "/copy"} {
		var armed atomic.Bool
		life := run.NewLifecycle(run.Settings{Clock: time.Now, Logger: slog.New(slog.DiscardHandler), MaxRequest: time.Second, MaxClockOffset: time.Second})
		defer life.Stop()
		cfg := open(t).cfg
		cfg.Dir = "/node"
		cfg.FS = vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if armed.Load() && op.Kind == vfs.OpCreate && strings.HasPrefix(op.Name, full) && !strings.HasSuffix(op.Name, metadataFileName) {
				return &fs.PathError{Op: "open", Path: op.Name, Err: syscall.ENOSPC}
			}
			return nil
		})
		s, err := Open(life, cfg)
		require.NoError(t, err)
		defer s.Close()
		armed.Store(true)
		err = s.Checkpoint(t.Context(), "/copy", false, BackupMetadata{})
		require.ErrorIs(t, err, errs.NoSpace)
		require.ErrorContains(t, err, full)
		require.NotContains(t, err.Error(), other)
		t.Log(err)
	}
}
