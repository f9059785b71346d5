package main

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/settings"
)

const dryRunAdvice = "add --dry-run, which prints the command with absolute times"

func undoCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "undo --from URL --since TIME --until TIME", Args: argCountBetween(0, 0),
		Short: "Revert writes to a prefix or group, using the archive",
		Long: `Revert writes to a prefix or group, using the archive.

Keys that were written between the two times get their earlier value back, or
are deleted, while the cluster is online. That includes counters, sets and maps.
Keys that have changed since are listed and skipped, and the exit code is then 11,
except in a dry run. The users' own writes in the period are reverted too,
including logouts and deletion requests.

A relative time such as 15m needs --dry-run, which prints the command with
absolute times. That command is safe to repeat.`,
		Example: `  kvctl undo --from $ARCHIVE --since $DEPLOYED --until $STOPPED --prefix cart/ --dry-run
  kvctl undo --from $ARCHIVE --since $DEPLOYED --until $STOPPED --group-prefix sessions/`,
	}
	var (
		access       archiveFlags
		since, until periodBound
	)
	f := cmd.Flags()
	from := f.String("from", "", "the `URL` of the cluster's archive: "+urlForms)
	f.Var(newFlagWithParser(&since, "time", parsePeriodBound), "since",
		"when the bad writes began, such as 2026-01-02T09:00:00Z, or with --dry-run how long ago")
	f.Var(newFlagWithParser(&until, "time", parsePeriodBound), "until", "when they ended; with --dry-run, 0s is now")
	selected := addSelectionFlags(cmd)
	renewed := f.Bool("include-renewed", false, "also delete keys that were only renewed, if their earlier expiry has passed")
	dry := f.Bool("dry-run", false, "only list what it would do")
	access.addFlags(f)
	return withClusterConnectionFlags(cmd, out, func(ctx context.Context, r *remote, _ []string) (err error) {
		switch err := selected.validate(); {
		case err != nil:
			return err
		case selected.prefix == "" && selected.groupPrefix.Group == "" && !selected.group.given:
			return usagef("name the keys with --prefix, --group or --group-prefix, so that locks and other data are not affected")
		case since.at.IsZero() || until.at.IsZero():
			return usagef("give both --since and --until, each as a time or, with --dry-run, as how long ago; 0s is now")
		case !*dry && (since.isRelative || until.isRelative):
			return usagef("a relative time means a later period in each run, so a second run could revert the first; " + dryRunAdvice)
		case !*dry && until.at.After(time.Now()):
			return usagef("--until is in the future, so a second run could revert the first; " + dryRunAdvice)
		}
		until.at = run.Earlier(until.at, time.Now())
		period := map[string]string{"since": since.at.UTC().Format(time.RFC3339Nano), "until": until.at.UTC().Format(time.RFC3339Nano)}
		out.notef("the period is from %s to %s", period["since"], period["until"])
		defer func() {
			if *dry && err == nil {
				out.nextCommand = commandAfterDryRun(cmd, period)
			} else if exitCode(err) != exitInvalid {
				out.addToSummary(jsonObject{"since": period["since"], "until": period["until"]},
					fmt.Sprintf("to repeat this undo, use --since %s --until %s", period["since"], period["until"]))
			}
		}()
		opened, err := access.openArchive(ctx, "--from", *from)
		if err != nil {
			return err
		}
		if err := r.connect(ctx); err != nil {
			return err
		}
		defer r.Close()
		undo := opened.UndoKeys
		if *dry {
			undo = opened.PlanUndoKeys
		}
		keys := backup.Keys{Prefix: selected.prefix, GroupPrefix: string(selected.groupPrefix.Group), IncludeRenewed: *renewed}
		if selected.group.given {
			keys.Group = &selected.group.Group
		}
		done, err := undo(ctx, r.Client, since.at, until.at, keys)
		if err != nil && done == nil {
			return err
		}
		if len(done) == 0 {
			selected.warnIfPattern(out)
		}
		done = dropUnselectedGroups(out, selected, done)
		return cmp.Or(err, printUndoResults(out, selected.group, done, *dry))
	})
}

// A periodBound is the value of --since or --until.
type periodBound struct {
	at time.Time
	// isRelative is set if the time was given as how long ago.
	isRelative bool
}

func parsePeriodBound(s string) (periodBound, error) {
	at, err := parseTimeOrAge(s)
	_, notDuration := settings.ParseDuration(s)
	return periodBound{at: at, isRelative: notDuration == nil}, err
}

// dropUnselectedGroups removes the keys of the groups that a prefix has left out, and warns about them.
func dropUnselectedGroups(out *output, selected *selection, done []backup.Undone) (kept []backup.Undone) {
	var example kvstore.Group
	for _, u := range done {
		if selected.selectsKeyGroups() || strings.HasPrefix(u.Key, selected.prefix) {
			kept = append(kept, u)
		} else if group, _, _ := kvstore.SplitKey(u.Key); example == "" || slices.Contains(selected.groupsNamedByPrefix(), group) {
			example = group
		}
	}
	if example != "" {
		selected.warnPrefixSkipsGroup(out, example)
	}
	return kept
}

// printUndoResults prints a line for each key to stdout, and the totals to stderr.
func printUndoResults(out *output, group *groupFlag, done []backup.Undone, dry bool) error {
	w := bufio.NewWriter(out.stdout)
	counts := map[backup.Action]int{}
	var changed keyCount
	for _, u := range done {
		changed.add(u.Key)
		counts[u.Action]++
		out.print(w, struct {
			records.Object
			Action backup.Action `json:"action"`
			Why    string        `json:"why,omitempty"`
		}{keyToJSON(u.Key), u.Action, u.Why}, strings.TrimSpace(fmt.Sprintf("%s\t%s\t%s",
			u.Action, group.displayKey(u.Key), u.Why)))
	}
	err := w.Flush()
	changed.printIfGrouped(out)
	text := fmt.Sprintf("%d restored, %d deleted, %d skipped", counts[backup.Restored], counts[backup.Deleted], counts[backup.Skipped])
	if dry {
		text = "dry run, nothing was written; the result would be " + text
	}
	out.addToSummary(jsonObject{
		"restored": counts[backup.Restored],
		"deleted":  counts[backup.Deleted],
		"skipped":  counts[backup.Skipped],
		"dry_run":  dry,
	}, text)
	if err == nil && !dry && counts[backup.Skipped] > 0 {
		return exitf(exitRefused, "the keys listed as skipped were not reverted; check them, and correct them yourself if necessary")
	}
	return err
}
