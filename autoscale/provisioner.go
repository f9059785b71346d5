package autoscale

import "context"

// A Provisioner starts and stops the application's nodes. A call that fails, or whose member dies,
// is made again with the same Order, perhaps at another member, up to five times in all. So both
// methods must be idempotent. They should return when ctx ends.
type Provisioner interface {
	// Start starts a node with an empty directory, with Options.Seeds, and with the order's NodeID,
	// Zone and DataCenter. It need not wait until the node runs.
	Start(ctx context.Context, o Order) error
	// Stop ends a node that is no member, and may delete its directory. It also follows a Start that
	// came to nothing, with the same Order: a node that does not exist is no error.
	Stop(ctx context.Context, o Order) error
}

// An Order is one decision of the cluster.
type Order struct {
	// ID is the idempotency id: the same in all calls for this decision, and in no others.
	ID string
	// NodeID names the node. That of a new one is "auto-" and the ID, and is a valid host name.
	NodeID           string
	Zone, DataCenter string
	// Reason is for people to read.
	Reason string
}
