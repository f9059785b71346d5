// Stage runs a cluster in one process for the console's browser tests. It prints the address of the first node's
// console, and then executes JSON commands from standard input, one per line, such as ["stop","n3"].
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/admin"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/transport"
)

var (
	members   = flag.Int("members", 3, "how many nodes form the cluster")
	owners    = flag.Int("owners", 0, "how many members own data while the others stand by, or 0 for all")
	token     = flag.String("token", "", "the token for the status")
	keysToken = flag.String("keys-token", "", "the token for keys")
	idle      = flag.Bool("idle", false, "make no calls in the background")
	moveRate  = flag.Int64("move-rate", 64<<10, "the bytes per second that a node receives during rebalancing")
)

var (
	ctx   = context.Background()
	nodes = map[string]*kvstore.DB{}
	disks = map[string]*vfs.Mem{}
	// console holds the http.Handler of the running n1.
	console atomic.Value
	// syncTimes and lags hold each node's injected disk and network latency.
	syncTimes, lags sync.Map
	network         = transport.NewNetwork(&transport.NetworkOptions{Fate: func(l transport.Link, _ uint64) transport.Fate {
		return transport.Fate{Delay: timeIn(&lags, l.From)}
	}})
)

func timeIn(times *sync.Map, id string) time.Duration {
	value, _ := times.Load(id)
	d, _ := value.(time.Duration)
	return d
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func open(id string) {
	if disks[id] == nil {
		disks[id] = vfs.NewMem(1)
	}
	disk := vfs.Faulty(disks[id], func(op vfs.Op) error {
		for began := time.Now(); op.Kind.Syncs() && time.Since(began) < timeIn(&syncTimes, id); {
			time.Sleep(5 * time.Millisecond)
		}
		return nil
	})
	var seeds []string
	for i := range *members {
		seeds = append(seeds, fmt.Sprintf("n%d:7470", i+1))
	}
	nodes[id] = must(kvstore.Open("/data", &kvstore.Options{Cluster: "shop", NodeID: id, Listen: id + ":7470", Seeds: seeds,
		Expect: *members, Owners: *owners,
		Transport: network.Transport(id), FS: disk, MemoryBytes: 64 << 20, MoveBytesPerSecond: *moveRate}))
	if id == "n1" {
		o := &admin.Options{Token: *token, Keys: &admin.Credentials{Token: *keysToken}, Metrics: admin.RuntimeMetrics}
		console.Store(http.StripPrefix("/ops", admin.Handler(nodes[id], o)))
	}
}

func main() {
	flag.Parse()
	for i := range *members {
		open(fmt.Sprint("n", i+1))
	}
	for _, db := range nodes {
		check(db.Ready(ctx))
	}
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		console.Load().(http.Handler).ServeHTTP(w, r)
	}))
	fmt.Printf("http://%s/ops/console/\n", l.Addr())
	if !*idle {
		go work(nodes["n1"])
	}

	for in := json.NewDecoder(os.Stdin); ; {
		var words []string
		if in.Decode(&words) != nil {
			return
		}
		obey(nodes["n1"], words[0], words[1:])
	}
}

// work makes calls of several kinds in an endless loop. The calls may fail while a test disrupts the cluster.
func work(db *kvstore.DB) {
	for i := 0; ; i++ {
		key := kvstore.Group("sessions").Key(fmt.Sprint("user-", i%60))
		db.Put(ctx, key, fmt.Appendf(nil, `{"visits":%d}`, i))
		db.Get(ctx, key)
		for range 2 + i/20%3 {
			db.Get(ctx, key, kvstore.One)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// retry repeats a write until it succeeds.
func retry(write func() (kvstore.Version, error)) {
	for {
		_, err := write()
		if !kvstore.Retryable(err) {
			check(err)
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// putBallast writes enough data to make a membership change slow.
func putBallast(db *kvstore.DB) {
	for i := range 200 {
		retry(func() (kvstore.Version, error) { return db.Put(ctx, fmt.Sprint("ballast/", i), make([]byte, 32<<10)) })
	}
}

func obey(db *kvstore.DB, verb string, args []string) {
	switch verb {
	case "put": // KEY VALUE [GROUP]
		key := args[0]
		if len(args) > 2 {
			key = kvstore.Group(args[2]).Key(key)
		}
		retry(func() (kvstore.Version, error) { return db.Put(ctx, key, []byte(args[1])) })
	case "sibling": // KEY VALUE
		retry(func() (kvstore.Version, error) {
			return db.Put(ctx, args[0], []byte(args[1]), kvstore.Replaces(kvstore.Version{}))
		})
	case "binary": // GROUP
		retry(func() (kvstore.Version, error) {
			return db.Put(ctx, kvstore.Group(args[0]).Key("\xff\x00"), []byte("\xfe\x01"))
		})
	case "raw": // KEY VALUE, both percent-encoded
		key := must(url.PathUnescape(args[0]))
		value := must(url.PathUnescape(args[1]))
		retry(func() (kvstore.Version, error) { return db.Put(ctx, key, []byte(value), kvstore.All) })
	case "expiring": // KEY DURATION
		ttl := kvstore.TTL(must(time.ParseDuration(args[1])))
		retry(func() (kvstore.Version, error) { return db.Put(ctx, args[0], []byte("brief"), ttl) })
	case "delete": // KEY
		retry(func() (kvstore.Version, error) { return kvstore.Version{}, db.Delete(ctx, args[0]) })
	case "map": // KEY
		m := db.Map(args[0])
		retry(func() (kvstore.Version, error) { return kvstore.Version{}, m.Put(ctx, "f1", []byte("<b>")) })
		retry(func() (kvstore.Version, error) {
			return kvstore.Version{}, m.Set("tags").Update(ctx, []string{"<new>", "\xff"}, nil)
		})
	case "heat": // KEY
		for range 2000 {
			db.Get(ctx, args[0], kvstore.One)
		}
	case "disk": // NODE DURATION
		syncTimes.Store(args[0], must(time.ParseDuration(args[1])))
	case "lag": // NODE DURATION
		lags.Store(args[0], must(time.ParseDuration(args[1])))
	case "stop": // NODE
		check(nodes[args[0]].Close())
	case "start": // NODE, which has been stopped
		open(args[0])
	case "join": // NODE, with so much data that its move takes a while
		putBallast(db)
		open(args[0])
	case "leave": // NODE, likewise
		putBallast(db)
		go nodes[args[0]].Leave(ctx)
	default:
		log.Fatalf("no command %q", verb)
	}
}
