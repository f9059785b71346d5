package store

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/topology"
)

// This file is about directories that make way for an empty one. What is left of them is the file
// of the identity, which tells the new directory its name and its cluster, as after the loss of
// an engine (rule: set-aside).

const (
	// formerDir has the directory that was last set aside.
	formerDir = "former"
	// coldName is a file in it with the name of its part of Config.ColdDir.
	coldName = "cold"
	// claimName is the file of a Claim, encoded as an Identity.
	claimName = "claim"
)

// A Claim says that this directory has formed a cluster of its own by mistake: it was started
// empty in the place of a member of another one.
type Claim struct {
	ID    string          // under which the node belongs there
	Epoch *topology.Epoch // of that cluster
}

// ClaimPath is the file of the Claim.
func (s *Store) ClaimPath() string { return path.Join(s.cfg.Dir, claimName) }

// SaveClaim makes a Claim durable.
func (s *Store) SaveClaim(c Claim) error {
	if s.cfg.Volatile {
		return errors.New("it is in memory")
	}
	return s.writeIdentity(s.ClaimPath(), &Identity{s.cfg.Cluster, c.ID, s.Self.UID, []*topology.Epoch{c.Epoch}})
}

// Claim gives what SaveClaim has saved of this directory. If the file is damaged the members claim
// the node anew.
func (s *Store) Claim() (c Claim, ok bool) {
	b, _ := readFile(s.cfg.FS, s.ClaimPath())
	id, err := DecodeIdentity(b)
	if err != nil || id.UID != s.Self.UID || len(id.Chain) != 1 {
		return Claim{}, false
	}
	return Claim{id.ID, id.Chain[0]}, true
}

// Unwritten reports whether the directory holds no record of a user's key.
func (s *Store) Unwritten() bool { return !s.JoinFence.hasData.Load() }

// isRemovedIn reports whether the directory uid is no member in e.
func isRemovedIn(e *topology.Epoch, uid uint64) bool {
	i := slices.IndexFunc(e.Members, func(m topology.Member) bool { return m.UID == uid })
	return i < 0 || e.Standing(i).Expelled
}

// epochToRejoin gives an epoch of the cluster that the node is to join with an empty directory, or nil
// if it keeps this one.
func (s *Store) epochToRejoin() *topology.Epoch {
	chain, err := s.storedChain()
	if err != nil || len(chain) == 0 || s.cfg.Listen == "" {
		return nil
	}
	last := chain[len(chain)-1]
	rejoinsAfterDismissal := s.cfg.Rejoin && isRemovedIn(last, s.Self.UID)
	if s.cfg.Deserted || rejoinsAfterDismissal {
		return last
	}
	// A cluster that was formed by mistake is given up only while nothing would be lost with it.
	c, ok := s.Claim()
	claimed := ok && c.ID == s.Self.ID
	if claimed && last.Number == 1 && s.Unwritten() {
		return c.Epoch
	}
	return nil
}

// setAside closes the store and moves its engine to formerDir. That one rename decides: after a
// crash before it the next start does all again.
func (s *Store) setAside(join *topology.Epoch) error {
	former := path.Join(s.cfg.Dir, formerDir)
	err := s.prepareFormerDir(former, join)
	err = cmp.Or(err, s.Close())
	if err == nil {
		err = s.moveEngine(former)
	}
	if err != nil {
		return fmt.Errorf("setting the old data aside; if that cannot work here, start with an empty directory: %w", errs.FromOpen(s.cfg.Dir, err))
	}
	_ = s.cfg.FS.Remove(s.ClaimPath()) // A claim that stays is void for any other directory.
	s.life.Logger.Warn("kvstore: this node joins its cluster as an empty one; its old data is set aside, and may be deleted", "directory", former)
	return nil
}

// prepareFormerDir makes room in former, and writes all that is to be in place after the rename.
func (s *Store) prepareFormerDir(former string, join *topology.Epoch) error {
	fsys, engine := s.cfg.FS, s.tree.Identity()
	chain, err := s.storedChain()
	if err != nil {
		return err
	}
	if err := vfs.MakeDir(fsys, former); err != nil {
		return err
	}
	cold := hex.EncodeToString(engine[:])
	if err := s.removeFormerEngine(former, cold); err != nil {
		return err
	}
	if err := replaceFile(fsys, path.Join(former, coldName), []byte(cold)); err != nil {
		return err
	}
	id := Identity{s.cfg.Cluster, s.Self.ID, s.Self.UID, chain}
	if err := s.writeIdentity(path.Join(former, identityName), &id); err != nil {
		return err
	}
	id.Chain = []*topology.Epoch{join}
	return s.writeIdentity(s.identityPath(), &id)
}

// removeFormerEngine removes the engine that was set aside before, with its cold tables unless these
// are the ones named keep.
func (s *Store) removeFormerEngine(former, keep string) error {
	fsys := s.cfg.FS
	if _, err := fsys.Stat(DataDir(former)); errors.Is(err, fs.ErrNotExist) {
		return nil // If somebody has taken the engine away, it still needs its cold tables.
	}
	cold, _ := readFile(fsys, path.Join(former, coldName))
	id, err := hex.DecodeString(string(cold))
	namesEngine := err == nil && len(id) == 16 // Anything else must not become part of a path that is removed.
	if namesEngine && string(cold) != keep && s.cfg.ColdDir != "" {
		if err := RemoveAll(fsys, path.Join(s.cfg.ColdDir, string(cold))); err != nil {
			return err
		}
		if err := fsys.SyncDir(s.cfg.ColdDir); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return RemoveAll(fsys, DataDir(former))
}

// moveEngine moves the closed engine into former, unless another process has opened it meanwhile.
func (s *Store) moveEngine(former string) error {
	fsys, data := s.cfg.FS, DataDir(s.cfg.Dir)
	lock, err := fsys.Lock(path.Join(data, "lock"))
	if err != nil {
		return err
	}
	err = fsys.Rename(data, DataDir(former))
	_ = lock.Close()
	if err != nil { // Windows moves no directory with an open file, be it this lock or another's
		err = fsys.Rename(data, DataDir(former))
	}
	return cmp.Or(err, fsys.SyncDir(former), fsys.SyncDir(s.cfg.Dir))
}

// loadFormerIdentity gives an engine that knows no epoch the name and the cluster of the one that was
// here before it. That holds over any number of starts, until the node has joined.
func (s *Store) loadFormerIdentity() {
	if chain, err := s.storedChain(); err != nil || len(chain) > 0 || s.Damage.KeysLost() {
		return
	}
	id, err := s.readIdentity()
	name := cmp.Or(string(s.Keys.Get(keyNode)), s.cfg.NodeID, id.ID)
	wasMember := err == nil && len(id.Chain) > 0
	sameNode := id.ID == name && id.Cluster == s.cfg.Cluster
	if wasMember && sameNode {
		s.Self.ID = cmp.Or(s.cfg.NodeID, id.ID)
		s.Self.Former = id.Chain[len(id.Chain)-1]
	}
}
