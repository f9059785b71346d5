package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"example.com/kvstore/internal/monitor/activity"
	"example.com/kvstore/internal/monitor/usage"
	"example.com/kvstore/report"
)

// defaultTableRows is how many rows of a report a table shows without --limit.
const defaultTableRows = 20

// addRowLimitFlag adds --limit, and returns a function that returns its effective value.
func addRowLimitFlag(cmd *cobra.Command, out *output) func() int {
	limit := cmd.Flags().Uint("limit", 0, "show at most `n` rows; 0 means all (default 20 in a table, all in JSON)")
	return func() int {
		if !out.json && !cmd.Flags().Changed("limit") {
			return defaultTableRows
		}
		return cmp.Or(int(min(*limit, math.MaxInt32)), math.MaxInt32)
	}
}

// printRows prints up to limit rows, as a table or as one JSON object per line.
func printRows[Row any](out *output, rows []Row, limit int, header string, format func(Row) string) error {
	if len(rows) > limit {
		defer out.notef("%d more rows; --limit 0 shows all", len(rows)-limit)
		rows = rows[:limit]
	}
	table := []string{header}
	for _, row := range rows {
		if !out.json {
			table = append(table, format(row))
		} else if err := out.printResult(row, ""); err != nil {
			return err
		}
	}
	if len(table) == 1 {
		return nil
	}
	return out.printResult(nil, formatTable(table))
}

// printReportOmissions says on stderr what a report leaves out.
func printReportOmissions(out *output, scope report.Scope) {
	for _, m := range scope.Missing {
		text := fmt.Sprintf("member %s is missing from this report: %s", m.Node, strings.TrimPrefix(m.Reason, "kvstore: "))
		out.printToStderr(jsonObject{"note": text, "missing": m.Node}, text)
	}
	if scope.Restricted {
		out.notef("this report shows only the keys that the token may read")
	}
}

// formatKeyOrGroup formats a key or group as a table cell.
func formatKeyOrGroup(n report.Name) string {
	text := "-"
	switch n.Kind {
	case report.Key:
		text = quoteIfNeeded(string(n.Key))
	case report.GroupKey:
		text = fmt.Sprintf("%q of group %q", n.Key, n.Group)
	case report.Group:
		text = fmt.Sprintf("group %q", n.Group)
	case report.Prefix:
		switch n.Key {
		case "":
			text = "scan of all keys"
		case groupMarker:
			text = "scan of all groups"
		default:
			text = fmt.Sprintf("scan for prefix %q", n.Key)
		}
	case report.Hidden:
		text = "(hidden)"
	}
	if n.Truncated {
		text += " (truncated)"
	}
	return text
}

func topCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "top", Args: argCountBetween(0, 0), Short: "Show the hot keys and groups of the last minute",
		Example: "  kvctl top",
	}
	limit := addRowLimitFlag(cmd, out)
	return withCluster(cmd, out, func(ctx context.Context, r *remote, _ []string) error {
		list, err := r.HotKeys(ctx)
		if err != nil {
			return err
		}
		defer printReportOmissions(out, list.Scope)
		if len(list.Rows) == 0 && list.Restricted {
			out.notef("the token may read none of the busy keys, if there are any")
		} else if len(list.Rows) == 0 {
			out.notef("no calls in the last minute")
		}
		rows := activity.PromoteScans(list.Rows, limit())
		return printRows(out, rows, limit(), "reads/s\twrites/s\tkey", func(k report.HotKey) string {
			return fmt.Sprintf("%.2f\t%.2f\t%s", k.ReadsPerSecond, k.WritesPerSecond, formatKeyOrGroup(k.Name))
		})
	})
}

// A slowCallJSON is a slow call as printed by -o json. It has the field "key" even if the call has no key or the
// key is hidden.
type slowCallJSON struct {
	report.SlowCall
	Key report.Text `json:"key"`
}

// A failureGroup identifies failed calls that have the same node, operation, cause of waiting and error. Calls that
// took longer than activity.SlowAfter are not grouped, and have the zero failureGroup.
type failureGroup struct{ node, call, waitedFor, err string }

func failureGroupOf(c report.SlowCall) failureGroup {
	if c.Seconds > activity.SlowAfter.Seconds() {
		return failureGroup{}
	}
	return failureGroup{c.Node, c.Call, c.WaitedFor, c.Error}
}

// mergeRepeatedFailures keeps only the latest call of each failureGroup, and appends the number of calls in the group to
// that call's error text. It keeps all ungrouped calls.
func mergeRepeatedFailures(calls []report.SlowCall) (kept []report.SlowCall) {
	slices.SortStableFunc(calls, func(a, b report.SlowCall) int { return b.Time.Compare(a.Time) })
	counts := map[failureGroup]int{}
	for _, c := range calls {
		group := failureGroupOf(c)
		if group != (failureGroup{}) {
			counts[group]++
		}
		if counts[group] <= 1 {
			kept = append(kept, c)
		}
	}
	for i, c := range kept {
		if n := counts[failureGroupOf(c)]; n > 1 {
			kept[i].Error += fmt.Sprintf(" (latest of %d)", n)
		}
	}
	return kept
}

func slowCallsCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "slow", Args: argCountBetween(0, 0), Short: "Show recent slow and failed calls, and what they waited for",
		Long: `Show the latest calls that took more than 100 ms or failed, slowest first.

A call waits for a member, for the local disk of the node in its row, for other
calls on the key, or for the caller's function. Calls are kept for up to an hour.`,
		Example: "  kvctl slow",
	}
	limit := addRowLimitFlag(cmd, out)
	return withCluster(cmd, out, func(ctx context.Context, r *remote, _ []string) error {
		list, err := r.SlowCalls(ctx)
		if err != nil {
			return err
		}
		defer printReportOmissions(out, list.Scope)
		if !out.json && limit() < math.MaxInt32 {
			list.Rows = mergeRepeatedFailures(list.Rows)
		}
		var rows []slowCallJSON
		for _, call := range activity.LatestCalls(list.Rows, limit()) {
			rows = append(rows, slowCallJSON{call, call.Key})
		}
		if len(rows) == 0 {
			out.notef("no slow or failed calls in the last hour")
		} else if omitted := len(list.Rows) - len(rows); omitted > 0 {
			defer out.notef("%d more rows; --limit 0 shows all", omitted)
		}
		return printRows(out, rows, len(rows), "took\tage\tnode\tcall\twaited for\tresult\tkey", formatSlowCall)
	})
}

func formatSlowCall(c slowCallJSON) string {
	name := formatKeyOrGroup(c.Name)
	if c.Keys > 1 {
		name += fmt.Sprintf(" and %d more", c.Keys-1)
	}
	age := max(time.Since(c.Time), 0).Round(time.Second)
	return fmt.Sprintf("%.3fs\t%v\t%s\t%s\t%s\t%s\t%s", c.Seconds, age, c.Node, c.Call, c.WaitedFor, cmp.Or(c.Error, "ok"), name)
}

func usageCommand(out *output) *cobra.Command {
	cmd := &cobra.Command{
		Use: "usage [PREFIX]", Args: argCountBetween(0, 1), Short: "Show keys and bytes by prefix, or the largest keys and groups",
		Long: `Show keys and bytes by prefix, estimated from a sample in about a second.

A prefix ends with the first / or : of a key or of its group's name. With PREFIX,
it ends with the next one. Each live key and value counts once, before
compression and replication.`,
		Example: `  kvctl usage
  kvctl usage sessions/
  kvctl usage --largest --exact`,
	}
	var o report.UsageOptions
	largest := cmd.Flags().Bool("largest", false, "list the largest keys and groups instead of prefixes")
	cmd.Flags().BoolVar(&o.Exact, "exact", false, "read all data instead of a sample")
	limit := addRowLimitFlag(cmd, out)
	return withCluster(cmd, out, func(ctx context.Context, r *remote, args []string) error {
		o.Prefix = cmp.Or(args...)
		bar := usageProgressBar{out: out}
		o.Progress = bar.show
		u, err := r.Usage(ctx, &o)
		bar.end()
		if err != nil {
			return err
		}
		if u.Coverage <= 0 {
			printReportOmissions(out, u.Scope)
			return exitf(exitRetry, "no member could read its data; try again when 'kvctl status' shows them ready")
		}
		defer printUsageSummary(out, &u, *largest)
		formatSize := func(s report.Size) string {
			share := 100 * float64(s.Bytes) / float64(max(u.Total.Bytes, s.Bytes, 1))
			return fmt.Sprintf("%s\t%.1f%%\t%d\t", usage.FormatBytes(s.Bytes), share, s.Keys)
		}
		if *largest {
			return printRows(out, u.Largest, limit(), "bytes\tshare\tkeys\tkey or group", func(n report.NamedSize) string {
				return formatSize(n.Size) + formatKeyOrGroup(n.Name)
			})
		}
		return printRows(out, u.Prefixes, limit(), "bytes\tshare\tkeys\tprefix", func(p report.PrefixSize) string {
			name := formatKeyOrGroup(report.Name{Kind: report.Key, Key: p.Prefix, Truncated: p.Truncated})
			if string(p.Prefix) == o.Prefix {
				name += " (no further / or :)"
			}
			return formatSize(p.Size) + name
		})
	})
}

// printUsageSummary prints the totals below the table, or on stderr with -o json.
func printUsageSummary(out *output, u *report.Usage, listedLargest bool) {
	text := fmt.Sprintf("%s in %d keys, counted exactly", usage.FormatBytes(u.Total.Bytes), u.Total.Keys)
	if !u.Exact {
		text = fmt.Sprintf("about %s in %d keys; this is an estimate from a sample, and --exact reads everything",
			usage.FormatBytes(u.Total.Bytes), u.Total.Keys)
	}
	if !listedLargest && u.Other.Keys > 0 {
		text += fmt.Sprintf("\nthere are too many prefixes to track: %s in %d keys are not in any row, and small rows may be too low",
			usage.FormatBytes(u.Other.Bytes), u.Other.Keys)
	}
	if out.json {
		out.printToStderr(jsonObject{"note": text, "exact": u.Exact, "total": u.Total, "other": u.Other, "coverage": u.Coverage}, text)
	} else {
		if !listedLargest && len(u.Largest) > 0 {
			first := u.Largest[0]
			text += fmt.Sprintf("\nthe largest is %s with %s; --largest lists more", formatKeyOrGroup(first.Name), usage.FormatBytes(first.Bytes))
		}
		out.printResult(nil, text)
	}
	if u.Coverage < 1 {
		out.notef("%.1f%% of the partitions are not counted, because none of their owners could read them", 100*(1-u.Coverage))
	}
	printReportOmissions(out, u.Scope)
}

// A usageProgressBar shows the progress of 'kvctl usage --exact': as a bar on a terminal, and elsewhere as
// occasional notes.
type usageProgressBar struct {
	out   *output
	drawn bool
}

func (b *usageProgressBar) show(done float64) {
	const width = 40
	if b.out.json || !isTerminal(b.out.stderr) {
		b.out.printProgress("%.0f%% counted so far", 100*done)
		return
	}
	b.drawn = true
	fmt.Fprintf(b.out.stderr, "\r[%-*s] %3.0f%%", width, strings.Repeat("#", int(done*width)), 100*done)
}

func (b *usageProgressBar) end() {
	if b.drawn {
		fmt.Fprintln(b.out.stderr)
	}
}
