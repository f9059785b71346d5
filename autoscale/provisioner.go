package autoscale

import "context"

// A Provisioner starts and stops the application's nodes. If a call fails or the calling member dies, the call is
// retried with the same Order, possibly on another member, for up to five attempts. Both methods must therefore be
// idempotent. They should return when ctx is done.
type Provisioner interface {
	// Start starts a new node in an empty directory. The node's kvstore.Options must have Seeds, and the NodeID,
	// Zone and DataCenter from o. Start need not wait until the node runs.
	Start(ctx context.Context, o Order) error
	// Stop stops a node that is not a member of the cluster, and may delete its directory. It is also called with
	// the same Order after an unsuccessful Start, so it must succeed if the node does not exist.
	Stop(ctx context.Context, o Order) error
}

// An Order is the cluster's decision to add or remove one node.
type Order struct {
	// ID is an idempotency key. It is unique to this Order, and stays the same when a Provisioner call is retried.
	ID string
	// NodeID identifies the node to add or remove. For a new node it is a valid host name, made of "auto-" and the
	// Order's ID.
	NodeID           string
	Zone, DataCenter string
	// Reason is a human-readable explanation of the decision.
	Reason string
}
