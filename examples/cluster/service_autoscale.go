package main

import (
	"context"
	"log/slog"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/autoscale"
)

// targetCallRate is the calls a second that one node should have. It is far below what a node can take, and
// the times are far shorter than the defaults, so that a small machine shows it soon.
var targetCallRate = autoscale.Band{Low: 30, High: 70}

// runAutoscaler is all that a service does for -autoscale. It returns when db is closed.
func runAutoscaler(db *kvstore.DB, c nodeConfig) {
	policy := autoscale.Policy{
		Min: c.MinNodes, Max: c.MinNodes + extraNodes, Calls: targetCallRate,
		Interval: 500 * time.Millisecond, GrowAfter: time.Second, ShrinkAfter: 2 * time.Second, CoolDown: 2 * time.Second,
		Timeout: readyTimeout, Logger: slog.Default(),
	}
	if err := autoscale.Run(context.Background(), db, policy, provisioner(c.Cloud)); err != nil {
		slog.Error("no autoscaling", "error", err)
	}
}

// A provisioner is the address of the parent's cloud.
type provisioner string

func (p provisioner) Start(ctx context.Context, o autoscale.Order) error {
	return postJSON(ctx, string(p)+"/start", o)
}

func (p provisioner) Stop(ctx context.Context, o autoscale.Order) error {
	return postJSON(ctx, string(p)+"/stop", o)
}
