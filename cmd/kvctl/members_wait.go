package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/base/run"
)

func waitCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "wait --ready | --safe-to-stop", Args: argCountBetween(0, 0), Short: "Wait until a node is ready, or safe to stop",
		Long: `Wait until a node is ready, or safe to stop.

--ready waits until the node serves calls. It need not be running yet.

--safe-to-stop waits until every key keeps its quorum without the member, no
other member is missing data, and it is not in the middle of leaving. It takes no
lock, so stop one node at a time.

It exits with 0 on success. With --timeout it gives up after that time, says what it
was waiting for, and exits with 4.`,
		Example: `  kvctl wait --ready --timeout 1m
  kvctl wait --safe-to-stop --timeout 5m
  kvctl wait --safe-to-stop --node n2`,
	}
	ready := cmd.Flags().Bool("ready", false, "wait until the node serves calls")
	safe := cmd.Flags().Bool("safe-to-stop", false, "wait until the member may be stopped")
	id := addNodeFlag(cmd)
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if *ready == *safe {
			return usagef("specify what to wait for: either --ready or --safe-to-stop")
		}
		return nil
	}
	withClusterConnectionFlags(cmd, out, func(ctx context.Context, r *remote, _ []string) error {
		if cmd.Flags().Changed("timeout") {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, r.options.Timeout)
			defer cancel()
		}
		await := r.awaitSafeToStop
		if *ready {
			await = r.awaitReady
		}
		err := await(ctx, out, *id)
		if errors.Is(err, context.DeadlineExceeded) {
			return exitError{err, exitRetry}
		}
		return err
	})
	timeout := cmd.Flags().Lookup("timeout")
	timeout.Usage = "how long to wait (default no limit; --safe-to-stop gives up if it cannot connect in 10s)"
	timeout.DefValue = "0"
	return cmd
}

func (r *remote) awaitSafeToStop(ctx context.Context, out *output, id string) error {
	if err := r.connect(ctx); err != nil {
		return err
	}
	defer r.Close()
	node, err := r.targetNode(id)
	if err != nil {
		return err
	}
	if s, err := node.Status(ctx); err == nil && ctx.Err() == nil {
		for _, p := range s.Problems {
			// The cluster can do without such a node, but the node may be unable to return.
			if p.Condition == "certificate" && p.Member == node.ID() {
				out.notef("warning: %s", p.Advice)
			}
		}
		if err := s.CheckSafeToStop(node.ID()); err != nil {
			out.notef("waiting: %v", err)
		}
	}
	if err := node.AwaitSafeToStop(ctx); err != nil {
		return err
	}
	return out.printResult(jsonObject{"safe_to_stop": node.ID()}, node.ID()+" is safe to stop")
}

// maxReadyCheckTime limits each readiness check, so that one hung connection cannot use up a long --timeout.
const maxReadyCheckTime = 10 * time.Second

// awaitReady polls until the node is ready. It reconnects for each check, because the node may not be listening
// yet.
func (r *remote) awaitReady(ctx context.Context, out *output, id string) error {
	r.options.Timeout = min(r.options.Timeout, maxReadyCheckTime)
	reported := false
	return run.Poll(ctx, func() (waiting, failed error) {
		name, err := r.checkReady(ctx, id)
		switch {
		case err == nil:
			return nil, out.printResult(jsonObject{"ready": name}, name+" is ready")
		case exitCode(err) != exitRetry:
			return nil, err
		case !reported:
			out.notef("waiting: %v", err)
			reported = true
		}
		return err, nil
	})
}

// checkReady returns the node's ID if the node is ready, and an error otherwise.
func (r *remote) checkReady(ctx context.Context, id string) (string, error) {
	if err := r.connect(ctx); err != nil {
		return "", err
	}
	defer r.Close()
	node, err := r.targetNode(id)
	if err != nil {
		return "", err
	}
	s, err := node.Status(ctx)
	switch {
	case errors.Is(err, kvstore.ErrInvalid) && !errors.Is(err, client.ErrDenied):
		// The named node is not a member, but it may be about to join.
		return "", exitError{err, exitRetry}
	case err != nil:
		return "", err
	case !s.Ready && s.Advice != "":
		return "", exitf(exitRetry, "%s: %s", s.NodeID, s.Advice)
	case !s.Ready:
		return "", fmt.Errorf("%w: the log of %q says what it is waiting for", kvstore.ErrNotReady, s.NodeID)
	}
	return s.NodeID, nil
}
