package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/ring"
)

func statusCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Args: argCountBetween(0, 0), Short: "Show the members and their health, as one node sees them",
		Long: `Show the members and their health, as one node sees them.

It exits with 4 if the node is not ready, or some keys have no quorum.

The table is for people and may change. Scripts use -o json, which is what
/status serves: later versions may add fields, but every field keeps its name,
its type and its meaning. Durations are in nanoseconds.`,
		Example: `  kvctl status
  kvctl status --node n2 -o json`,
	}
	id := addNodeFlag(cmd)
	return withCluster(cmd, out, func(ctx context.Context, r *remote, _ []string) error {
		s, err := r.Node(*id).Status(ctx)
		if err != nil {
			return err
		}
		if err := out.printResult(s, s.String()); err != nil {
			return err
		}
		switch {
		case !s.Ready && s.Advice != "":
			return fmt.Errorf("%w: the advice in the status of %q says what to do", kvstore.ErrNotReady, s.NodeID)
		case s.NoQuorum > 0 && s.Advice != "":
			return exitf(exitRetry, "the quorum is lost; the advice in the status of %q says what to do", s.NodeID)
		case !s.Ready:
			return fmt.Errorf("%w: the log of %q says what it is waiting for", kvstore.ErrNotReady, s.NodeID)
		case s.NoQuorum > 0:
			return exitf(exitRetry, "the quorum is lost; "+
				"start the members that do not answer, wait for those that lack data, or check the disks")
		}
		return nil
	})
}

func addNodeFlag(cmd *cobra.Command) *string {
	return cmd.Flags().String("node", "", "the member's `id` (default the node at --addr)")
}

func ringCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "ring", Args: argCountBetween(0, 0), Short: "Show how the partitions are spread over the members",
		Example: `  kvctl ring
  kvctl ring --partitions`,
	}
	each := cmd.Flags().Bool("partitions", false, "list each partition with its hash range and owners")
	return withCluster(cmd, out, func(_ context.Context, r *remote, _ []string) error {
		placement := r.Ring()
		if placement == nil {
			return fmt.Errorf("%w: the node has not joined a cluster", kvstore.ErrNotReady)
		}
		data := jsonObject{"epoch": placement.Epoch(), "n": placement.N(), "partitions": placement.Partitions()}
		var rows []string
		data["members"], rows = partitionShareTable(placement)
		if *each {
			data["ranges"], rows = tokenRangeTable(placement)
		}
		return out.printResult(data, fmt.Sprintf("epoch %d, %d partitions, %d replicas\n%s",
			placement.Epoch(), placement.Partitions(), placement.N(), formatTable(rows)))
	})
}

func partitionShareTable(r *ring.Ring) (data []jsonObject, rows []string) {
	owns := make([]int, len(r.Nodes()))
	for p := range r.Partitions() {
		for _, i := range r.Owners(p) {
			owns[i]++
		}
	}
	rows = []string{"node\tdata centre\tzone\tweight\tpartitions\tof all keys"}
	for i, n := range r.Nodes() {
		data = append(data, jsonObject{"id": n.ID, "data_center": n.DataCenter, "zone": n.Zone, "weight": n.Weight, "partitions": owns[i]})
		rows = append(rows, fmt.Sprintf("%s\t%s\t%s\t%g\t%d\t%.1f%%",
			n.ID, cmp.Or(n.DataCenter, "-"), cmp.Or(n.Zone, "-"), n.Weight, owns[i], 100*float64(owns[i])/float64(r.Partitions())))
	}
	return data, rows
}

func tokenRangeTable(r *ring.Ring) (data []jsonObject, rows []string) {
	rows = []string{"partition\tfirst token\tlast token\towners"}
	for p := range r.Partitions() {
		var owners []string
		for _, i := range r.Owners(p) {
			owners = append(owners, r.Nodes()[i].ID)
		}
		lo, hi := r.Range(p)
		data = append(data, jsonObject{"partition": p, "first": formatToken(lo), "last": formatToken(hi), "owners": owners})
		rows = append(rows, fmt.Sprintf("%d\t%s\t%s\t%s", p, formatToken(lo), formatToken(hi), strings.Join(owners, " ")))
	}
	return data, rows
}

// formatToken formats a token in hexadecimal. JSON output uses this form too, because JSON parsers round large
// numbers.
func formatToken(t uint64) string { return fmt.Sprintf("%016x", t) }

func explainCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "explain KEY", Args: argCountBetween(1, 1), Short: "Show where a key lives and what each replica holds",
		Example: "  kvctl explain greeting",
	}
	group := addGroupFlag(cmd)
	return withCluster(cmd, out, func(ctx context.Context, r *remote, args []string) error {
		e, err := r.Explain(ctx, group.key(args[0]))
		if err != nil {
			return err
		}
		replicas := []jsonObject{}
		silent := jsonObject{}
		for _, s := range e.Replicas {
			replica := jsonObject{
				"node":    s.Node,
				"state":   s.State,
				"version": s.Version,
				"bytes":   s.Bytes,
				"hints":   nonNilSlice(s.Hints),
				"marks":   nonNilSlice(s.Marks),
			}
			if !s.Modified.IsZero() {
				replica["modified"] = s.Modified.UTC()
			}
			if !s.Expires.IsZero() {
				replica["expires"] = s.Expires.UTC()
			}
			replicas = append(replicas, replica)
			if s.Err != nil {
				replica["error"] = s.Err.Error()
			}
		}
		for _, s := range e.Silent {
			silent[s.Node] = fmt.Sprint(s.Err)
		}
		data := jsonObject{"key": records.TextOrBase64(args[0]), "token": formatToken(e.Token), "partition": e.Partition, "epoch": e.Epoch,
			"replicas": replicas, "fallbacks": nonNilSlice(e.Fallbacks), "silent": silent,
			"promised": e.Promised.UTC(), "horizon": e.Horizon.UTC()}
		if group.given {
			data["group"] = records.TextOrBase64(string(group.Group))
		}
		return out.printResult(data, e.String())
	})
}
