package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"path"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/topology"
)

// An Identity is a second copy, in a file of its own, of what a node cannot do without:
// who it is and which epochs it knows. The copy in the engine counts unless it was lost.
// The file is described in lsm/FORMAT.md.
type Identity struct {
	Cluster, ID string
	UID         uint64
	Chain       []*topology.Epoch
}

const identityName, identityMagic = "identity", "kvi1"

var (
	castagnoli    = crc32.MakeTable(crc32.Castagnoli)
	errIdentity   = fmt.Errorf("%w: the file %s", errs.Corrupt, identityName)
	errNoIdentity = fmt.Errorf("%w is not there", errIdentity)
)

// append encodes it.
//
//	"kvi1" | cluster length 1 | cluster | id length 1 | id | uid 8 | epochs 4 | (length 4 | epoch)* | CRC32C of all before
func (id *Identity) append(dst []byte) ([]byte, error) {
	dst = append(dst, identityMagic...)
	for _, s := range []string{id.Cluster, id.ID} {
		dst = append(append(dst, byte(len(s))), s...)
	}
	dst = binary.LittleEndian.AppendUint64(dst, id.UID)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(id.Chain)))
	for _, e := range id.Chain {
		b, err := e.AppendBinary(nil)
		if err != nil {
			return nil, err
		}
		dst = append(binary.LittleEndian.AppendUint32(dst, uint32(len(b))), b...)
	}
	return binary.LittleEndian.AppendUint32(dst, crc32.Checksum(dst, castagnoli)), nil
}

// DecodeIdentity decodes what append made.
func DecodeIdentity(b []byte) (id Identity, err error) {
	if len(b) < len(identityMagic)+4 || string(b[:len(identityMagic)]) != identityMagic {
		return Identity{}, errIdentity
	}
	sum := len(b) - 4
	if crc32.Checksum(b[:sum], castagnoli) != binary.LittleEndian.Uint32(b[sum:]) {
		return Identity{}, errIdentity
	}
	b = b[len(identityMagic):sum]
	cut := func(n int) []byte {
		if n < 0 || n > len(b) {
			b, err = nil, errIdentity
			return make([]byte, 8)
		}
		head := b[:n]
		b = b[n:]
		return head
	}
	id.Cluster = string(cut(int(cut(1)[0])))
	id.ID = string(cut(int(cut(1)[0])))
	id.UID = binary.LittleEndian.Uint64(cut(8))
	for n := binary.LittleEndian.Uint32(cut(4)); n > 0 && err == nil; n-- {
		epoch := cut(int(binary.LittleEndian.Uint32(cut(4))))
		if err != nil {
			break
		}
		e, bad := topology.DecodeEpoch(epoch)
		if bad != nil {
			return Identity{}, fmt.Errorf("%w: %w", errIdentity, bad)
		}
		id.Chain = append(id.Chain, e)
	}
	if err != nil || len(b) > 0 {
		return Identity{}, errIdentity
	}
	return id, nil
}

func (s *Store) identityPath() string { return path.Join(s.cfg.Dir, identityName) }

func (s *Store) readIdentity() (Identity, error) {
	b, err := readFile(s.cfg.FS, s.identityPath())
	if errors.Is(err, fs.ErrNotExist) {
		err = errNoIdentity
	}
	if err != nil {
		return Identity{}, err
	}
	return DecodeIdentity(b)
}

// SaveIdentity brings the file up to date. A failure is only logged, since the engine
// has the first copy.
func (s *Store) SaveIdentity(chain []*topology.Epoch) {
	if err := s.writeIdentity(s.identityPath(), &Identity{s.cfg.Cluster, s.Self.ID, s.Self.UID, chain}); err != nil {
		s.life.Logger.Warn("kvstore: the second copy of the node's identity is not up to date", "err", err)
	}
}

func (s *Store) writeIdentity(name string, id *Identity) error {
	text, err := id.append(nil)
	if err != nil {
		return err
	}
	if old, err := readFile(s.cfg.FS, name); err == nil {
		if string(old) == string(text) {
			return nil
		}
		if _, err := DecodeIdentity(old); err != nil {
			s.life.Logger.Warn("kvstore: a damaged file is written anew; what it held is known", "error", err, "file", name)
		}
	}
	return replaceFile(s.cfg.FS, name, text)
}

// replaceFile gives a small file new content, durably and in one step.
func replaceFile(fsys vfs.FS, name string, text []byte) error {
	f, err := fsys.Create(name + ".tmp")
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(text, 0); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := fsys.Rename(name+".tmp", name); err != nil {
		return err
	}
	return fsys.SyncDir(path.Dir(name))
}

// readFile reads a small file.
func readFile(fsys vfs.FS, name string) ([]byte, error) {
	f, err := fsys.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	b := make([]byte, size)
	if n, err := f.ReadAt(b, 0); n < len(b) && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return b, nil
}
