package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"
)

func upgradeCommand(out *output) *cobra.Command {
	return withCluster(&cobra.Command{
		Use: "upgrade", Args: takes(0, 0), Short: "Begin the newest format, for good, once all members run this version",
		Long: `Begin the newest format that all members know. Conditions, locks and the level strong need
format 3, which also makes updates safe against concurrent deletes. In format 4 proxies have no vote.

There is no way back: the older versions can then neither join nor open the members' directories
and later backups. Upgrade all members first. No data is rewritten, and calls go on meanwhile.`,
		Example: "  kvctl upgrade",
	}, func(ctx context.Context, r *remote, _ []string) error {
		before, err := r.Status(ctx)
		if err == nil {
			err = r.Upgrade(ctx)
		}
		if err != nil {
			return err
		}
		after, err := r.Status(ctx)
		if err != nil {
			return err
		}
		text, begun := fmt.Sprintf("the cluster is in format %d already", after.Format), before.Format < after.Format
		if begun {
			text = fmt.Sprintf("the cluster is in format %d now; versions that do not know it can no longer take part", after.Format)
		}
		if after.Format < 4 {
			text += "; format 4 needs all members to run a version later than 0.3.0"
		}
		return out.result(object{"done": true, "format": after.Format, "begun": begun}, text)
	})
}
