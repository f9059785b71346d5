package rig

import (
	"context"
	"log/slog"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/autoscale"
)

// targetCallRate is the desired range of calls per second for one node. It is far below a node's capacity, and the
// policy's delays are far shorter than the defaults, so that scaling shows quickly on a small machine.
var targetCallRate = autoscale.Band{Low: 30, High: 70}

// runAutoscaler is all the code that a service needs for autoscaling. It returns when db is closed.
func runAutoscaler(db *kvstore.DB, c nodeConfig) {
	policy := autoscale.Policy{
		Min: c.MinNodes, Max: c.MinNodes + extraNodes, Calls: targetCallRate,
		Interval: 500 * time.Millisecond, GrowAfter: time.Second, ShrinkAfter: 2 * time.Second, CoolDown: 2 * time.Second,
		Timeout: readyTimeout, Logger: slog.Default(),
	}
	if err := autoscale.Run(context.Background(), db, policy, fakeCloudProvisioner(c.Cloud)); err != nil {
		slog.Error("no autoscaling", "error", err)
	}
}

// A fakeCloudProvisioner starts and stops nodes through the simulated cloud provider in the parent process. The string is
// that provider's address.
type fakeCloudProvisioner string

func (p fakeCloudProvisioner) Start(ctx context.Context, o autoscale.Order) error {
	return postJSON(ctx, string(p)+"/start", o)
}

func (p fakeCloudProvisioner) Stop(ctx context.Context, o autoscale.Order) error {
	return postJSON(ctx, string(p)+"/stop", o)
}
