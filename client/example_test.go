package client_test

import (
	"context"
	"fmt"
	"log"

	"example.com/kvstore"
	"example.com/kvstore/client"
)

func Example() {
	ctx := context.Background()
	node, err := kvstore.Open("", &kvstore.Options{Listen: "127.0.0.1:0"}) // usually another process
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()

	c, err := client.Dial(ctx, []string{node.Addr()}, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	if _, err := c.Put(ctx, "greeting", []byte("hello")); err != nil {
		log.Fatal(err)
	}
	item, err := c.Get(ctx, "greeting", kvstore.One)
	fmt.Println(string(item.Value), err)
	// Output: hello <nil>
}
