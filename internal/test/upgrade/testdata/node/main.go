// Command node is a program written against version 0.1.0: the tests build it with each release
// and with the present version. It opens the node that its first argument describes, answers each line of its
// standard input with a line, and closes the node when the input ends.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"strings"
	"time"

	"example.com/kvstore"
)

type config struct {
	Dir, ID, Listen string
	Seeds           []string
	Memory          int64
	Partitions      int
	Proxy           bool
	// Archive and RestoreFrom are directories. A version without archives ignores them.
	Archive, RestoreFrom string
	// Only expect.go uses this.
	Expect int
}

type question struct {
	Do, Key, Value string
	Delta          int64
	Within         time.Duration // default 20 s
}

type answer struct {
	Error    string   `json:",omitempty"`
	Kinds    []string `json:",omitempty"` // what the error matches
	Applied  string   `json:",omitempty"` // what the error says of the outcome
	Values   []string `json:",omitempty"`
	Count    int64    `json:",omitempty"`
	NotFound bool     `json:",omitempty"`
}

// later has the questions that need a later version.
var later map[string]func(context.Context, *kvstore.DB, question) (answer, error)

// laterOptions set the options that need a later version.
var laterOptions []func(config, *kvstore.Options)

func kinds(err error) (names []string) {
	for name, kind := range map[string]error{
		"ErrIncompatible": kvstore.ErrIncompatible, "ErrJoinRefused": kvstore.ErrJoinRefused, "ErrNotReady": kvstore.ErrNotReady,
	} {
		if errors.Is(err, kind) {
			names = append(names, name)
		}
	}
	return names
}

func main() {
	var c config
	if err := json.Unmarshal([]byte(os.Args[1]), &c); err != nil {
		panic(err)
	}
	if err := serve(c); err != nil {
		fmt.Fprintln(os.Stderr, kinds(err), err)
		os.Exit(1)
	}
}

func serve(c config) error {
	o := &kvstore.Options{
		NodeID: c.ID, Cluster: "upgrade", Listen: c.Listen, Seeds: c.Seeds, MemoryBytes: c.Memory, Partitions: c.Partitions,
		GossipInterval: 200 * time.Millisecond, SuspectAfter: time.Second, MaxRequest: 5 * time.Second, Proxy: c.Proxy,
		Logger: slog.New(slog.NewTextHandler(os.Stderr, nil)),
	}
	for _, set := range laterOptions {
		set(c, o)
	}
	db, err := kvstore.Open(c.Dir, o)
	if err != nil {
		return err
	}
	out := json.NewEncoder(os.Stdout)
	for in := json.NewDecoder(os.Stdin); ; {
		var q question
		if err := in.Decode(&q); errors.Is(err, io.EOF) {
			return db.Close()
		} else if err != nil {
			return err
		}
		a, err := do(db, q)
		if errors.Is(err, kvstore.ErrNotFound) {
			a.NotFound = true
		} else if err != nil {
			a.Error, a.Kinds, a.Applied = err.Error(), kinds(err), kvstore.OutcomeOf(err).String()
		}
		if err := out.Encode(a); err != nil {
			return err
		}
	}
}

func do(db *kvstore.DB, q question) (a answer, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), cmp.Or(q.Within, 20*time.Second))
	defer cancel()
	switch q.Do {
	case "ready": // and q.Delta members are alive
		if err := db.Ready(ctx); err != nil {
			return a, err
		}
		for {
			s, err := db.Status(ctx)
			if err != nil {
				return a, err
			}
			alive := 0
			for _, m := range s.Members {
				if m.State == "alive" {
					alive++
				}
			}
			if int64(alive) == q.Delta {
				return a, nil
			}
			time.Sleep(20 * time.Millisecond)
		}
	case "member":
		err = db.Ready(ctx)
	case "put":
		_, err = db.Put(ctx, q.Key, []byte(q.Value))
	case "replace": // whatever is there
		var it kvstore.Item
		if it, err = db.Get(ctx, q.Key); err == nil || errors.Is(err, kvstore.ErrNotFound) {
			_, err = db.Put(ctx, q.Key, []byte(q.Value), kvstore.Replaces(it.Version))
		}
	case "beside": // what is there stays as a sibling
		_, err = db.Put(ctx, q.Key, []byte(q.Value), kvstore.Replaces(kvstore.Version{}))
	case "brief":
		_, err = db.Put(ctx, q.Key, []byte(q.Value), kvstore.TTL(time.Hour))
	case "update": // adds a word
		_, err = db.Update(ctx, q.Key, func(it kvstore.Item) ([]byte, error) {
			words := strings.Fields(string(it.Value))
			for _, s := range it.Siblings() {
				words = append(words, strings.Fields(string(s.Value))...)
			}
			words = append(words, q.Value)
			slices.Sort(words)
			return []byte(strings.Join(slices.Compact(words), " ")), nil
		})
	case "delete":
		err = db.Delete(ctx, q.Key)
	case "get":
		var it kvstore.Item
		it, err = db.Get(ctx, q.Key)
		if siblings := it.Siblings(); len(siblings) > 0 {
			for _, s := range siblings {
				a.Values = append(a.Values, string(s.Value))
			}
		} else if err == nil {
			a.Values = []string{string(it.Value)}
		}
		slices.Sort(a.Values)
	case "count":
		err = db.Counter(q.Key).Add(ctx, q.Delta, kvstore.RequestID(q.Value))
	case "counted":
		a.Count, err = db.Counter(q.Key).Value(ctx)
	case "add":
		err = db.Set(q.Key).Add(ctx, q.Value)
	case "remove":
		err = db.Set(q.Key).Remove(ctx, q.Value)
	case "elements":
		a.Values, err = db.Set(q.Key).Elements(ctx)
	case "elements of all":
		a.Values, err = db.Set(q.Key).Elements(ctx, kvstore.All)
	case "field":
		err = db.Map(q.Key).Register("field").Put(ctx, []byte(q.Value))
	case "fielded":
		var v []byte
		v, err = db.Map(q.Key).Register("field").Value(ctx)
		a.Values = []string{string(v)}
	case "scan":
		for it, e := range db.Scan(ctx) {
			if err = e; err != nil {
				break
			}
			a.Values = append(a.Values, it.Key)
		}
		slices.Sort(a.Values)
	case "horizon":
		var e kvstore.Explanation
		e, err = db.Explain(ctx, q.Key)
		a.Count = e.Horizon.UnixMilli()
	case "digests":
		a.Count = int64(db.Metrics().ServedDigests)
	case "digest misses":
		a.Count = int64(db.Metrics().DigestMisses)
	case "checkpoint":
		err = db.Checkpoint(ctx, q.Value)
	case "repair":
		for _, e := range db.Repair(ctx) {
			err = errors.Join(err, e)
		}
	default:
		if f := later[q.Do]; f != nil {
			return f(ctx, db, q)
		}
		err = fmt.Errorf("no question %q", q.Do)
	}
	return a, err
}
