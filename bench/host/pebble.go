//go:build peers

package main

import "github.com/cockroachdb/pebble/v2"

func init() {
	openPebble = func(dir string) store {
		db, err := pebble.Open(dir, &pebble.Options{Logger: quietLogger{pebble.DefaultLogger}})
		exitOnError(err)
		return pebbleStore{db}
	}
}

type pebbleStore struct{ db *pebble.DB }

func (s pebbleStore) put(key string, value []byte) {
	exitOnError(s.db.Set([]byte(key), value, pebble.Sync))
}

func (s pebbleStore) get(key string) {
	_, value, err := s.db.Get([]byte(key))
	exitOnError(err)
	exitOnError(value.Close())
}

func (s pebbleStore) close() { exitOnError(s.db.Close()) }

// quietLogger suppresses the informational messages that Pebble logs at startup.
type quietLogger struct{ pebble.Logger }

func (quietLogger) Infof(string, ...any) {}
