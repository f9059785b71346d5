package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"path/filepath"
	"sync"

	"example.com/kvstore"
)

// A store is a database under test. It uses default options and syncs every put. Any error exits the process.
type store interface {
	put(key string, value []byte)
	get(key string)
	close()
}

// open opens a kvstore cluster with the given number of nodes, or a single Pebble store for a baseline job.
func (j job) open(name string, nodes int) store {
	dir := filepath.Join(j.Dir, name)
	if !j.Yardstick {
		return openCluster(dir, nodes)
	}
	return openPebble(dir)
}

// openPebble is nil unless the build has the tag "peers".
var openPebble func(dir string) store

// A cluster is a set of nodes in this process. All calls go to the first node.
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

// start opens node i, which joins the cluster through the first node if that is already open.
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

// randomValue returns 100 incompressible bytes.
func randomValue() []byte {
	v := make([]byte, 100)
	rand.Read(v)
	return v
}

// fill puts the keys numbered [0, keys), using the given number of concurrent writers.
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
