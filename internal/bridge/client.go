package bridge

import (
	"context"
	"time"
)

// ClientSettings returns the default write level of a *client.Client, and whether its nodes are known to keep no
// siblings. For any other store it returns zero values. Package client replaces it in its init function.
var ClientSettings = func(store any) (writeLevel uint8, isLastWriterWins bool) { return 0, false }

// Package client sets these variables in its init function. Each takes a *client.Client.
var (
	// ClusterID returns the cluster's random ID in hexadecimal, or "" if no connected node has joined a cluster.
	ClusterID func(client any) string
	// ClusterTime returns the DB.Time of a node.
	ClusterTime func(ctx context.Context, client any) (time.Time, error)
)
