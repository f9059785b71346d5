package store

import "example.com/kvstore/lsm"

// Tap is Observe for the archive, and lasts. It must be called while the node is being opened.
func (s *Store) Tap(see func(lsm.Record)) {
	s.tap = see
	s.tree.Observe(see)
}

// Observe has see told of each record as it becomes visible, or nobody if it is nil: see lsm.Tree.Observe.
func (s *Store) Observe(see func(lsm.Record)) {
	switch {
	case s.tap == nil:
		s.tree.Observe(see)
	case see == nil:
		s.tree.Observe(s.tap)
	default:
		s.tree.Observe(func(r lsm.Record) {
			s.tap(r)
			see(r)
		})
	}
}

// AwaitLogged returns when every write that was taken so far has been observed, or has failed.
func (s *Store) AwaitLogged() { _ = s.tree.ApplySync(nil) }
