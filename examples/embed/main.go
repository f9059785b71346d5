// Command embed is the quick start as a service: an HTTP key-value server that embeds its own storage node.
//
//	go run ./examples/embed -dir /tmp/a
//	curl -X PUT --data-binary hello localhost:8080/kv/greeting
//	curl -i localhost:8080/kv/greeting?level=one
//
// The nodes of a cluster each have a name, a directory and ports of their own, and
// all the same seeds. Start n1, n2 and n3 like this; more may join at any time.
//
//	go run ./examples/embed -id n1 -dir /tmp/n1 -listen 127.0.0.1:7470 -http 127.0.0.1:8081 \
//		-seeds 127.0.0.1:7470,127.0.0.1:7471,127.0.0.1:7472 -expect 3
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"example.com/kvstore"
)

func main() {
	dir := flag.String("dir", "data", "`directory` of this node; \"\" keeps everything in memory")
	id := flag.String("id", "", "`name` of this node, by which it finds its place after losing its disk")
	listen := flag.String("listen", "", "`address` for the other nodes (default none: a single node)")
	seeds := flag.String("seeds", "", "`addresses` of nodes to join, with commas between them")
	expect := flag.Int("expect", 0, "how many seeds form the cluster (default none: only join)")
	api := flag.String("http", "127.0.0.1:8080", "`address` of the HTTP API")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	o := &kvstore.Options{NodeID: *id, Listen: *listen, Expect: *expect, Logger: slog.Default()}
	if *seeds != "" {
		o.Seeds = strings.Split(*seeds, ",")
	}
	listener, err := net.Listen("tcp", *api)
	if err == nil {
		err = run(ctx, *dir, o, listener)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// run opens a node and serves its API until ctx is done.
func run(ctx context.Context, dir string, o *kvstore.Options, api net.Listener) error {
	defer api.Close()
	db, err := kvstore.Open(dir, o)
	if err != nil {
		return err
	}
	// Close the node after the last request, and report any error from closing it.
	return errors.Join(serve(ctx, db, api), db.Close())
}

// clientTimeout limits how long a slow client may take to send its headers, and how long it may delay shutdown.
const clientTimeout = 10 * time.Second

// serve serves HTTP until ctx is done or the cluster permanently refuses the node. It starts before the node is
// ready, so that early clients get ErrNotReady and retry instead of getting no response.
func serve(ctx context.Context, db *kvstore.DB, api net.Listener) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		if err := db.Ready(ctx); errors.Is(err, kvstore.ErrJoinRefused) {
			cancel(err)
		} else if err == nil {
			slog.Info("ready")
		}
	}()
	server := &http.Server{Handler: handler(db), ReadHeaderTimeout: clientTimeout, ReadTimeout: 3 * clientTimeout}
	down := make(chan error, 1)
	context.AfterFunc(ctx, func() {
		ctx, cancel := context.WithTimeout(context.Background(), clientTimeout)
		defer cancel()
		down <- errors.Join(server.Shutdown(ctx), server.Close())
	})
	slog.Info("serving", "http", api.Addr())
	if err := server.Serve(api); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	// Wait for the running requests to finish.
	err := <-down
	if cause := context.Cause(ctx); errors.Is(cause, kvstore.ErrJoinRefused) {
		return cause
	}
	return err
}
