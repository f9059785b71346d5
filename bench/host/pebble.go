//go:build peers

package main

import "github.com/cockroachdb/pebble/v2"

func init() {
	openPebble = func(dir string) store {
		db, err := pebble.Open(dir, &pebble.Options{Logger: quiet{pebble.DefaultLogger}})
		check(err)
		return pebbleStore{db}
	}
}

type pebbleStore struct{ db *pebble.DB }

func (s pebbleStore) put(key string, value []byte) { check(s.db.Set([]byte(key), value, pebble.Sync)) }

func (s pebbleStore) get(key string) {
	_, value, err := s.db.Get([]byte(key))
	check(err)
	check(value.Close())
}

func (s pebbleStore) close() { check(s.db.Close()) }

// quiet leaves out what Pebble tells at each start.
type quiet struct{ pebble.Logger }

func (quiet) Infof(string, ...any) {}
