// Command embed is the quick start as a service: an HTTP key-value server that embeds its own storage node.
//
//	KVSTORE_DIR=/tmp/a KVSTORE_ADMIN_HTTP=127.0.0.1:8081 go run ./examples/embed
//	curl -X PUT --data-binary hello localhost:8080/kv/greeting
//	curl -i localhost:8080/kv/greeting?level=one
//	curl localhost:8081/status
//
// To run a cluster, give each instance the variables that docs/tutorial.md shows.
package main

import (
	"context"
	"log"
	"net/http"

	"example.com/kvstore/service"
)

func main() {
	if err := service.Run(context.Background(), nil, setup); err != nil {
		log.Fatal(err)
	}
}

func setup(_ context.Context, s *service.Service) (http.Handler, error) {
	return handler(s.DB), nil
}
