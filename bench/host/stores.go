package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"sync"

	"example.com/kvstore"
)

// A store has its default options, so it syncs each put. Any error ends the process.
type store interface {
	put(key string, value []byte)
	get(key string)
	close()
}

// open opens the store of a job. Pebble is one local store, whatever the number of nodes.
func (j job) open(name string, nodes int) store {
	dir := filepath.Join(j.Dir, name)
	if !j.Yardstick {
		return openCluster(dir, nodes)
	}
	return openPebble(dir)
}

// openPebble is nil unless the build has the tag "peers".
var openPebble func(dir string) store

// A cluster is nodes in this process. The first one takes all calls.
type cluster []*kvstore.DB

func openCluster(dir string, nodes int) (c cluster) {
	if nodes == 1 {
		db, err := kvstore.Open(dir, nil)
		exitOnError(err)
		return cluster{db}
	}
	for i := range nodes {
		c = append(c, c.start(dir, i))
		exitOnError(c[i].Ready(context.Background()))
	}
	return c
}

// start opens the i-th node. It joins the first one, if there is one.
func (c cluster) start(dir string, i int) *kvstore.DB {
	o := &kvstore.Options{NodeID: nodeName(i), Listen: "127.0.0.1:0"}
	if len(c) > 0 {
		o.Seeds = []string{c[0].Addr()}
	}
	db, err := kvstore.Open(filepath.Join(dir, o.NodeID), o)
	exitOnError(err)
	return db
}

func nodeName(i int) string { return fmt.Sprint("n", i) }

func (c cluster) put(key string, value []byte) {
	_, err := c[0].Put(context.Background(), key, value)
	exitOnError(err)
}

func (c cluster) get(key string) {
	_, err := c[0].Get(context.Background(), key)
	exitOnError(err)
}

func (c cluster) close() {
	for _, db := range c {
		exitOnError(db.Close())
	}
}

func key(i int) string { return fmt.Sprintf("user/%011d", i) }

// randomValue gives 100 bytes that do not compress.
func randomValue() []byte {
	v := make([]byte, 100)
	rand.Read(v)
	return v
}

// fill puts the first keys, with so many writers.
func fill(s store, keys, writers int) {
	var all sync.WaitGroup
	for first := range writers {
		all.Go(func() {
			for i := first; i < keys; i += writers {
				s.put(key(i), randomValue())
			}
		})
	}
	all.Wait()
}
