package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
)

func repairCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "repair", Args: argCountBetween(0, 0), Short: "Run anti-entropy repair on a node now",
		Example: "  kvctl repair --node n2",
	}
	id := addNodeFlag(cmd)
	return withCluster(cmd, out, func(ctx context.Context, r *remote, _ []string) error {
		node, failed := r.targetNode(*id)
		if failed != nil {
			return failed
		}
		var differed, sent, received int
		var compared, missed []string
		for p, err := range node.Repair(ctx) {
			switch {
			case p.Node != "" && err != nil:
				missed = append(missed, p.Node)
			case p.Node != "" && p.Partitions == p.Total:
				compared = append(compared, p.Node)
			}
			differed += p.Differed
			sent += p.Sent
			received += p.Received
			failed = errors.Join(failed, err)
			out.printProgress("%v", p)
		}
		if failed != nil && compared == nil && missed == nil {
			return failed
		}
		text := fmt.Sprintf("%d keys differed, %d records sent, %d received", differed, sent, received)
		if failed != nil {
			text += "; compared in full with " + cmp.Or(strings.Join(compared, ", "), "no member")
		}
		if missed != nil && exitCode(failed) == exitFailed {
			// The error for a member that is down maps to no specific exit code, so mark it as retryable.
			failed = exitf(exitRetry, "%v\nrepair again when all members answer", failed)
		}
		return cmp.Or(failed, out.printResult(jsonObject{
			"differed": differed,
			"sent":     sent,
			"received": received,
			"compared": nonNilSlice(compared),
			"failed":   nonNilSlice(missed),
		}, text))
	})
}
