package manifest

import (
	"bytes"
	"errors"
	"fmt"
	"path"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// A checkpoint file is a write-once manifest with its own magic and file name. It consists of one frame and its
// sync marker, and lists the size and hash of each file in a copy of a directory.

// AppendCheckpoint appends the checkpoint file encoding of s to dst.
func AppendCheckpoint(dst []byte, s *State) []byte {
	b, _ := appendSnapshot(dst, base.CheckpointMagic, 1, s)
	return b
}

// ReadCheckpoint reads the checkpoint file in dir. If there is none, the error matches fs.ErrNotExist. An
// incomplete or corrupt file results in a *base.CorruptError.
func ReadCheckpoint(fs vfs.FS, dir string) (*State, error) {
	f, err := fs.Open(path.Join(dir, base.CheckpointName))
	if err != nil {
		return nil, fmt.Errorf("manifest: open the checkpoint: %w", err)
	}
	defer f.Close()
	b, err := readAll(f, base.CheckpointName)
	if err != nil {
		return nil, err
	}
	return decodeCheckpoint(b)
}

// decodeCheckpoint reads the content of a checkpoint file.
func decodeCheckpoint(b []byte) (*State, error) {
	d, _, err := decodeManifestOrCheckpoint(b, base.CheckpointMagic, base.CheckpointName)
	if err != nil {
		return nil, err
	}
	s := d.snapshot()
	if !bytes.Equal(b, AppendCheckpoint(nil, s)) {
		return nil, base.Corrupt(base.CheckpointName, base.HeaderBytes, "one frame with its sync marker", "something else")
	}
	return s, nil
}

// CreateFrom is like Create, but starts from the state s.
func CreateFrom(fs vfs.FS, dir string, s *State) (*Manifest, error) {
	p, e, err := decodeEdit(s.appendAsEdit(nil))
	if err != nil {
		return nil, err
	}
	m := &Manifest{fs: fs, dir: dir, builder: newStateBuilder(*p)}
	if err := m.builder.validateEdit(e); err != nil {
		return nil, err
	}
	m.builder.apply(e)
	m.builder.RaisedVersion = s.RaisedVersion
	m.state.Store(m.builder.snapshot())
	if err := m.rewrite(); err != nil {
		return nil, errors.Join(err, m.Close())
	}
	return m, nil
}
