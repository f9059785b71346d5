package kvstore_test

import (
	"fmt"
	"time"

	"example.com/kvstore"
)

// What the Put of a fake does with its arguments.
func ExampleCallOf() {
	opts := []kvstore.PutOption{kvstore.All, kvstore.TTL(time.Minute), kvstore.Replaces(kvstore.NewVersion(1))}
	call, err := kvstore.CallOf(opts)
	it := kvstore.NewItem("key", []byte("value"))
	it.Version = kvstore.NewVersion(2)
	fmt.Println(call.Level, call.TTL, it.Found(), it.Version.After(*call.Replaces), err)
	// Output: all 1m0s true true <nil>
}
