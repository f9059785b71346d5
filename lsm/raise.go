package lsm

import (
	"fmt"

	"example.com/kvstore/lsm/internal/manifest"
)

// Format is the format version of the directory: 1, unless it was raised.
func (t *Tree) Format() int { return int(t.manifest.State().Version()) }

// RaiseFormat is RaiseFormatTo(2).
func (t *Tree) RaiseFormat() error { return t.RaiseFormatTo(2) }

// RaiseFormatTo gives the directory a format version up to 4, for good: releases that know
// only lower ones refuse it, and its later checkpoints and backups, with ErrIncompatible. The
// change is atomic, and durable on return; after an error the directory has either version.
// If it has that version already, or a higher one, there is no I/O.
func (t *Tree) RaiseFormatTo(version int) error {
	if version < 1 || version > manifest.NewestVersion {
		return fmt.Errorf("%w: format version %d; there are 1 to %d", ErrInvalid, version, manifest.NewestVersion)
	}
	if !t.hold() {
		return ErrClosed
	}
	defer t.letGo()
	if t.Format() >= version {
		return nil
	}
	t.edits <- struct{}{}
	defer func() { <-t.edits }()
	if err := t.writable(); err != nil {
		return err
	}
	return t.writeManifest(func() error { return t.manifest.Raise(uint16(version)) })
}
