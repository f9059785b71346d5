package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/internal/backup/archive"
)

// checkArchive implements 'kvctl check' for an archive URL. cluster is nil unless --compare is given.
func checkArchive(ctx context.Context, out *output, access *archiveFlags, url string, maxAge time.Duration, cluster *remote) error {
	opened, err := access.openArchive(ctx, "the check of an archive", url)
	if err != nil {
		return err
	}
	if cluster != nil {
		// Connect first, so that a wrong address is reported before all objects are read.
		if err := cluster.connect(ctx); err != nil {
			return err
		}
		defer cluster.Close()
	}
	found, err := opened.Check(ctx)
	if err == nil && maxAge > 0 && time.Since(found.RestorableUntil) > maxAge {
		err = exitf(exitDamaged, "the archive is older than --max-age %v; see 'kvctl status', and allow an idle cluster %v",
			maxAge, archive.Heartbeat)
	}
	gaps := []jsonObject{}
	for _, g := range found.Gaps {
		gaps = append(gaps, jsonObject{"after": g.After, "before": g.Before})
	}
	text := found.String()
	result := jsonObject{"restorable_from": found.RestorableFrom, "restorable_until": found.RestorableUntil,
		"gaps": gaps, "clusters": nonNilSlice(found.Clusters), "objects": found.Objects, "bytes": found.Bytes}
	damaged := errors.Is(err, kvstore.ErrCorrupt)
	advice := "if the cluster is still running, move any damaged objects away, and the nodes will upload their data again"
	if cluster != nil && (err == nil || damaged) {
		// Compare even if the archive has a corrupt object. Such an object stays until it is pruned, but the latest
		// state may still be restorable.
		compared, differs := compareArchive(ctx, out, opened, cluster)
		if err == nil || compared.Keys > 0 {
			text += compared.String()
			result["compared"] = jsonObject{
				"at":        compared.At,
				"keys":      compared.Keys,
				"changed":   compared.Changed,
				"differing": compared.Differing,
			}
		}
		if differs == nil {
			advice = "the latest state agrees with the cluster"
		}
		err = cmp.Or(err, differs)
	}
	if damaged {
		err = fmt.Errorf("%w; %s", err, advice)
	}
	result["whole"] = err == nil
	return cmp.Or(err, out.printResult(result, text))
}

// compareArchive compares the archive with the cluster and prints a line for each key that differs.
func compareArchive(ctx context.Context, out *output, opened *backup.Archive, cluster *remote) (backup.Comparison, error) {
	o := &backup.CompareOptions{Differs: func(d backup.Difference) {
		// Ignore write errors, because printing the summary will fail too.
		out.printResult(struct {
			records.Object
			Why string `json:"why"`
		}{keyToJSON(d.Key), d.Why}, new(groupFlag).displayKey(d.Key)+"\t"+d.Why)
	}}
	if isTerminal(out.stderr) {
		o.Progress = func(sofar backup.Comparison, share float64) {
			out.printProgress("%d keys compared so far, %.0f %% of the total", sofar.Keys, 100*share)
		}
	}
	return opened.Compare(ctx, cluster.Client, o)
}
