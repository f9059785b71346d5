package autoscale_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/autoscale"
)

// cloud stands for the API that starts and stops machines. A real one passes on o.ID as the
// request's idempotency token, and o.NodeID, o.Zone and o.DataCenter for the node's Options.
type cloud struct{ done func() }

func (c cloud) Start(_ context.Context, o autoscale.Order) error {
	fmt.Printf("start a node in %s: %s\n", o.Zone, o.Reason)
	c.done()
	return nil
}

func (c cloud) Stop(_ context.Context, o autoscale.Order) error {
	fmt.Println("stop", o.NodeID)
	return nil
}

// A cluster with fewer nodes than Min asks for one, whatever its load.
func Example() {
	db, err := kvstore.Open("", &kvstore.Options{Zone: "west-a"}) // a real one has Listen and Seeds
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	const soon = 100 * time.Millisecond // the defaults are for real machines
	policy := autoscale.Policy{
		Min: 3, Max: 12,
		CPU:      autoscale.Band{Low: 0.25, High: 0.6},
		Disk:     autoscale.Band{Low: 0.25, High: 0.6},
		Interval: soon, GrowAfter: soon, CoolDown: soon,
	}
	ctx, done := context.WithCancel(context.Background())
	defer done()
	if err := autoscale.Run(ctx, db, policy, cloud{done}); err != nil {
		log.Fatal(err)
	}
	// Output: start a node in west-a: the minimum is 3 nodes, not 1
}
