package resp_test

import (
	"context"
	"fmt"
	"log"

	"github.com/redis/go-redis/v9"

	"example.com/kvstore"
	"example.com/kvstore/contrib/resp"
)

func ExampleListen() {
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	srv, err := resp.Listen("127.0.0.1:0", db, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer srv.Close()

	ctx, client := context.Background(), redis.NewClient(&redis.Options{Addr: srv.Addr()})
	defer client.Close()
	client.IncrBy(ctx, "visits", 3)
	fmt.Println(db.Counter("visits").Value(ctx))
	// Output: 3 <nil>
}
