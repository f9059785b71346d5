package lsm

// RaiseFormat gives the directory format version 2, for good: releases that know only
// version 1 refuse it, and its later checkpoints and backups, with ErrIncompatible. The
// change is atomic, and durable on return; after an error the directory has either
// version. Once it has succeeded, further calls do no I/O.
func (t *Tree) RaiseFormat() error {
	if !t.hold() {
		return ErrClosed
	}
	defer t.letGo()
	if t.manifest.State().Raised {
		return nil
	}
	t.edits <- struct{}{}
	defer func() { <-t.edits }()
	if err := t.writable(); err != nil {
		return err
	}
	return t.writeManifest(t.manifest.Raise)
}
