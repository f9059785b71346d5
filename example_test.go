package kvstore_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/lsm/vfs"
)

// With an empty directory name and nil options, Open returns a standalone in-memory store.
func Example() {
	ctx := context.Background()
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	if _, err := db.Put(ctx, "user/42", []byte("Ada")); err != nil {
		log.Fatal(err)
	}
	item, err := db.Get(ctx, "user/42")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s is %s\n", item.Key, item.Value)

	if err := db.Delete(ctx, "user/42"); err != nil {
		log.Fatal(err)
	}
	_, err = db.Get(ctx, "user/42")
	fmt.Println(errors.Is(err, kvstore.ErrNotFound))
	// Output:
	// user/42 is Ada
	// true
}

// This example forms a cluster of three nodes in one process. In production, each node would run in its own
// process, with a fixed NodeID and address, and the same Seeds and Expect.
func Example_cluster() {
	ctx := context.Background()
	var nodes []*kvstore.DB
	var seeds []string
	for range 3 {
		db, err := kvstore.Open("", &kvstore.Options{Listen: "127.0.0.1:0", Seeds: seeds})
		if err != nil {
			log.Fatal(err)
		}
		defer db.Close()
		if len(nodes) == 0 {
			status, err := db.Status(ctx)
			if err != nil {
				log.Fatal(err)
			}
			seeds = []string{status.Members[0].Addr}
		}
		nodes = append(nodes, db)
	}
	for _, db := range nodes {
		if err := db.Ready(ctx); err != nil {
			log.Fatal(err)
		}
	}
	if _, err := nodes[0].Put(ctx, "k", []byte("everywhere"), kvstore.All); err != nil {
		log.Fatal(err)
	}
	for _, db := range nodes {
		item, err := db.Get(ctx, "k", kvstore.One)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s\n", item.Value)
	}
	// Output:
	// everywhere
	// everywhere
	// everywhere
}

// Increments from all nodes add up, and a request that is retried with the same RequestID counts only once.
func ExampleDB_Counter() {
	ctx := context.Background()
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	likes := db.Counter("likes/42")
	for range 3 { // Retry, as a client would after a timeout.
		if err := likes.Add(ctx, 1, kvstore.RequestID("request 1")); err != nil {
			log.Fatal(err)
		}
	}
	if err := likes.Add(ctx, 10); err != nil {
		log.Fatal(err)
	}
	fmt.Println(likes.Value(ctx))
	// Output: 11 <nil>
}

// An element stays in a set until a caller that has seen it removes it.
func ExampleDB_Set() {
	ctx := context.Background()
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	tags := db.Set("tags/42")
	if err := tags.Update(ctx, []string{"blue", "round", "small"}, nil); err != nil {
		log.Fatal(err)
	}
	if err := tags.Remove(ctx, "round"); err != nil {
		log.Fatal(err)
	}
	fmt.Println(tags.Elements(ctx))
	// Output: [blue small] <nil>
}

// A map contains registers, counters and sets, each of which merges concurrent changes independently.
func ExampleDB_Map() {
	ctx := context.Background()
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	user := db.Map("user/7")
	for _, err := range []error{
		user.Register("name").Put(ctx, []byte("Ada")),
		user.Counter("visits").Add(ctx, 1),
		user.Set("groups").Add(ctx, "staff"),
		user.Set("groups").Add(ctx, "authors"),
		user.Remove(ctx, crdt.Field{Name: "visits", Kind: crdt.CounterKind}),
	} {
		if err != nil {
			log.Fatal(err)
		}
	}
	state, err := user.State(ctx) // Read all fields at once.
	if err != nil {
		log.Fatal(err)
	}
	for _, f := range state.Fields() {
		v, _ := state.Field(f)
		fmt.Printf("%s, a %v: %v %q\n", f.Name, f.Kind, v.Elements(), v.Values())
	}
	// Output:
	// groups, a set: [authors staff] []
	// name, a register: [] ["Ada"]
}

// A checkpoint is a copy of a node's data. Opening the copy restores the node.
func ExampleDB_Checkpoint() {
	ctx := context.Background()
	disk := vfs.NewMem(1) // The default is the operating system's file system.
	db, err := kvstore.Open("/node", &kvstore.Options{FS: disk})
	if err != nil {
		log.Fatal(err)
	}
	if _, err := db.Put(ctx, "greeting", []byte("hello")); err != nil {
		log.Fatal(err)
	}
	if err := db.Checkpoint(ctx, "/backup/monday"); err != nil {
		log.Fatal(err)
	}
	if err := db.Close(); err != nil {
		log.Fatal(err)
	}

	restored, err := kvstore.Open("/backup/monday", &kvstore.Options{FS: disk})
	if err != nil {
		log.Fatal(err)
	}
	defer restored.Close()
	it, err := restored.Get(ctx, "greeting")
	fmt.Println(string(it.Value), err)
	// Output: hello <nil>
}

// A fake store can use CallOf to read the options passed to its Put method.
func ExampleCallOf() {
	opts := []kvstore.PutOption{kvstore.All, kvstore.TTL(time.Minute), kvstore.Replaces(kvstore.NewVersion(1))}
	call, err := kvstore.CallOf(opts)
	it := kvstore.NewItem("key", []byte("value"))
	it.Version = kvstore.NewVersion(2)
	fmt.Println(call.Level, call.TTL, it.Found(), it.Version.After(*call.Replaces), err)
	// Output: all 1m0s true true <nil>
}

func ExampleDB_Watch() {
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	flags := kvstore.Group("flags")
	if _, err := db.Put(ctx, flags.Key("dark-mode"), []byte("on")); err != nil {
		log.Fatal(err)
	}

	for e, err := range db.Watch(ctx, flags) {
		if err != nil {
			log.Fatal(err)
		}
		switch e.Kind {
		case kvstore.Stored:
			fmt.Printf("%s is %s\n", e.Name(), e.Value)
		case kvstore.CaughtUp:
			if err := db.Delete(ctx, flags.Key("dark-mode")); err != nil {
				log.Fatal(err)
			}
		case kvstore.Deleted, kvstore.Expired:
			fmt.Println(e.Name(), "is gone")
			return
		}
	}
	// Output:
	// dark-mode is on
	// dark-mode is gone
}
