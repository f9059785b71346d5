package kvstore_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"strconv"
	"sync"
	"time"

	"example.com/kvstore"
)

// Each call can choose how many of the key's owners must respond. This store has only one node; the package's
// cluster example has three.
func ExampleConsistency() {
	ctx := context.Background()
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	// A write at All reaches every owner, so even a read at One sees it.
	if _, err := db.Put(ctx, "theme", []byte("dark"), kvstore.All); err != nil {
		log.Fatal(err)
	}
	item, err := db.Get(ctx, "theme", kvstore.One)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", item.Value)

	// Any two majorities overlap, so a read at Quorum or Strong sees a delete at Quorum.
	if err := db.Delete(ctx, "theme", kvstore.Quorum); err != nil {
		log.Fatal(err)
	}
	_, err = db.Get(ctx, "theme", kvstore.Strong)
	fmt.Println("deleted:", errors.Is(err, kvstore.ErrNotFound))
	// Output:
	// dark
	// deleted: true
}

// Dynamo's N = 5, R = 2 and W = 4 need AtLeast, because a bare number selects an unrelated level.
func ExampleAtLeast() {
	right := kvstore.Options{N: 5, Read: kvstore.AtLeast(2), Write: kvstore.AtLeast(4)}
	wrong := kvstore.Options{N: 5, Read: 2, Write: 4}
	fmt.Printf("read %v, write %v\n", right.Read, right.Write)
	fmt.Printf("read %v, write %v\n", wrong.Read, wrong.Write)
	// Output:
	// read at least 2, write at least 4
	// read quorum, write local one
}

// Five concurrent buyers compete for three tickets. Update is atomic, so no ticket is sold twice.
func ExampleDB_Update() {
	ctx := context.Background()
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	if _, err := db.Put(ctx, "tickets", []byte("3")); err != nil {
		log.Fatal(err)
	}
	errSoldOut := errors.New("sold out")
	// The function may run more than once, so it has no side effects.
	takeTicket := func(item kvstore.Item) ([]byte, error) {
		left, err := strconv.Atoi(string(item.Value))
		if err != nil {
			return nil, err
		}
		if left == 0 {
			return nil, errSoldOut // Nothing is written.
		}
		return []byte(strconv.Itoa(left - 1)), nil
	}
	var buyers sync.WaitGroup
	for range 5 {
		buyers.Go(func() {
			item, err := db.Update(ctx, "tickets", takeTicket)
			switch {
			case errors.Is(err, errSoldOut):
				fmt.Println("sold out")
			case err != nil:
				log.Fatal(err)
			default:
				fmt.Printf("bought one, %s left\n", item.Value)
			}
		})
	}
	buyers.Wait()
	// Unordered output:
	// bought one, 2 left
	// bought one, 1 left
	// bought one, 0 left
	// sold out
	// sold out
}

// A later Put keeps the expiry only with KeepTTL.
func ExampleTTL() {
	ctx := context.Background()
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	save := func(value string, opts ...kvstore.PutOption) {
		if _, err := db.Put(ctx, "draft/7", []byte(value), opts...); err != nil {
			log.Fatal(err)
		}
		item, err := db.Get(ctx, "draft/7")
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s expires: %t\n", item.Value, !item.Expires.IsZero())
	}
	save("first", kvstore.TTL(time.Hour))
	save("second", kvstore.KeepTTL)
	save("third")
	// Output:
	// first expires: true
	// second expires: true
	// third expires: false
}

// With IfAbsent, only the first caller creates the key. The others get its value in a ConflictError.
func ExampleDB_Put_ifAbsent() {
	ctx := context.Background()
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	for _, user := range []string{"Ada", "Bob"} {
		_, err := db.Put(ctx, "seats/12A", []byte(user), kvstore.IfAbsent)
		if taken, ok := errors.AsType[*kvstore.ConflictError](err); ok {
			fmt.Printf("%s finds it taken by %s\n", user, taken.Item.Value)
			continue
		}
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(user, "gets the seat")
	}
	// Output:
	// Ada gets the seat
	// Bob finds it taken by Ada
}

// A scan of a group reads only that group's keys.
func ExampleGroup() {
	ctx := context.Background()
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	ada := kvstore.Group("devices/ada")
	bob := kvstore.Group("devices/bob")
	for _, key := range []string{ada.Key("phone"), ada.Key("laptop"), bob.Key("tablet")} {
		if _, err := db.Put(ctx, key, []byte("online")); err != nil {
			log.Fatal(err)
		}
	}
	for item, err := range db.Scan(ctx, ada) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s is %s\n", item.Name(), item.Value)
	}
	// Unordered output:
	// laptop is online
	// phone is online
}

// A scan with a Prefix reads every key in the cluster. To list keys often, put them in a Group.
func ExampleDB_Scan() {
	ctx := context.Background()
	db, err := kvstore.Open("", nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	for _, key := range []string{"user/1", "user/2", "user/3", "order/1"} {
		if _, err := db.Put(ctx, key, []byte("value")); err != nil {
			log.Fatal(err)
		}
	}
	var keys []string
	for item, err := range db.Scan(ctx, kvstore.Prefix("user/"), kvstore.KeysOnly) {
		if err != nil {
			log.Fatal(err)
		}
		keys = append(keys, item.Key)
	}
	slices.Sort(keys) // Scan returns keys in hash order.
	fmt.Println(keys)
	// Output: [user/1 user/2 user/3]
}
