package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"example.com/kvstore"
)

// groupMarker is the first byte of every key that belongs to a group.
const groupMarker = "\xff"

// minGroupSearchTime is the lower bound on the time limit of searchOmittedGroups.
const minGroupSearchTime = time.Second

// A selection holds the flags that choose the keys of scan, export, undo and del.
type selection struct {
	// prefix is the start of the keys or, with --group, of the names in that group.
	prefix             string
	group, groupPrefix *groupFlag
	// searchAllGroups makes searchOmittedGroups run without a time limit.
	searchAllGroups bool
}

func addSelectionFlags(cmd *cobra.Command) *selection {
	s := new(selection)
	cmd.Flags().StringVar(&s.prefix, "prefix", "", "the keys that begin with this `text`; with --group, the names that do")
	s.group = addGroupFlag(cmd)
	s.groupPrefix = addNamedGroupFlag(cmd, "group-prefix", "the keys of all groups whose names begin with this `text`")
	return s
}

func (s *selection) validate() error {
	if s.groupPrefix.given && (s.group.given || s.prefix != "") {
		return usagef("--group-prefix cannot be combined with --group or a prefix; run the command once for each")
	}
	return nil
}

// inGroups reports whether only keys of groups are selected.
func (s *selection) inGroups() bool { return s.group.given || s.groupPrefix.given }

// String describes the selection in words that can follow "the keys".
func (s *selection) String() string {
	switch {
	case s.groupPrefix.given:
		return fmt.Sprintf("of the groups that begin with %q", s.groupPrefix.Group)
	case !s.group.given:
		return fmt.Sprintf("that begin with %q", s.prefix)
	case s.prefix == "":
		return fmt.Sprintf("of group %q", s.group.Group)
	}
	return fmt.Sprintf("of group %q that begin with %q", s.group.Group, s.prefix)
}

// scan iterates over the selected keys in kv, which is either the cluster r or an archive. The after parameter is
// the cursor at which to resume. scan retries transient failures, and prints a note if a grant or a prefix leaves
// out keys that the user may expect.
func (s *selection) scan(
	ctx context.Context, r *remote, kv kvstore.KV, out *output, level kvstore.Consistency, after string,
	opts ...kvstore.ScanOption,
) iter.Seq2[kvstore.Item, error] {
	return func(yield func(kvstore.Item, error) bool) {
		allGroups, err := s.checkGrant(ctx, r, out)
		if err != nil {
			yield(kvstore.Item{}, err)
			return
		}
		prefix := s.prefix
		opts := slices.Clip(opts)
		if s.groupPrefix.given {
			prefix = allGroups
		} else if s.group.given {
			opts = append(opts, s.group.Group)
		}
		began := time.Now()
		failed := false
		for it, err := range r.newRetrier(out).scan(ctx, kv, level, prefix, after, opts...) {
			if err == nil && s.groupPrefix.given && !groupHasPrefix(it.Key, string(s.groupPrefix.Group)) {
				continue
			}
			failed = failed || err != nil
			if !yield(it, err) {
				return
			}
		}
		if !failed && !s.inGroups() && s.prefix != "" {
			s.searchOmittedGroups(ctx, kv, out, time.Since(began), level, kvstore.Prefix(allGroups), kvstore.KeysOnly)
		}
	}
}

// checkGrant warns if the client's grant may hide selected keys. It returns the key prefix to use for a scan of all
// groups, which is normally groupMarker. A grant that is limited to certain prefixes never includes groupMarker, so
// the result is "" if the grant is limited or could not be fetched.
func (s *selection) checkGrant(ctx context.Context, r *remote, out *output) (allGroups string, err error) {
	if r.Client == nil || s.group.given {
		// An archive has no grants, and the scan of one group is either complete or rejected.
		return groupMarker, nil
	}
	status, err := r.Status(ctx)
	if err != nil {
		// The scan reports the error if it persists.
		return "", nil
	}
	if len(status.Readable) == 0 {
		return groupMarker, nil
	}
	prefix := s.prefix + string(s.groupPrefix.Group)
	coversAll := func(readable string) bool { return strings.HasPrefix(prefix, readable) }
	coversPart := func(readable string) bool { return strings.HasPrefix(readable, prefix) }
	if slices.ContainsFunc(status.Readable, coversAll) {
		return "", nil
	}
	if s.groupPrefix.given && !slices.ContainsFunc(status.Readable, coversPart) {
		return "", exitf(exitDenied, "access denied: the grant may not read the keys %v; use a token that may", s)
	}
	out.notef("the grant leaves out all keys but those that begin with %q; for all, use a token that may read them",
		status.Readable)
	return "", nil
}

// searchOmittedGroups runs after a prefix scan, which skips keys in groups, and prints a note if the name of a
// group begins with s.prefix. Groups have no index, so the search is a second scan with opts. It stops at the first
// match. Its default time limit is a tenth of the prefix scan's duration (scanTime), but at least
// minGroupSearchTime.
func (s *selection) searchOmittedGroups(
	ctx context.Context, kv kvstore.KV, out *output, scanTime time.Duration, opts ...kvstore.ScanOption,
) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if !s.searchAllGroups {
		// Cancel with a timer instead of setting a deadline. A deadline is sent to the nodes, which would treat its
		// expiry as a timeout of their peers.
		timer := time.AfterFunc(max(minGroupSearchTime, scanTime/10), cancel)
		defer timer.Stop()
	}
	for it, err := range kv.Scan(ctx, opts...) {
		if err != nil && !errors.Is(err, kvstore.ErrDataLoss) {
			out.notef("any groups that begin with %q are left out; --group-prefix selects them", s.prefix)
			return
		}
		if groupHasPrefix(it.Key, s.prefix) {
			s.warnAboutOmittedGroup(out, it.Key)
			return
		}
	}
}

// warnAboutOmittedGroup tells the user that s.prefix has left out groups, with the group of key as an example.
func (s *selection) warnAboutOmittedGroup(out *output, key string) {
	example, _, _ := kvstore.SplitKey(key)
	out.notef("the keys of groups such as %q are left out; select them with --group-prefix %q", example, s.prefix)
}

// groupHasPrefix reports whether key belongs to a group whose name begins with prefix.
func groupHasPrefix(key, prefix string) bool {
	group, _, ok := kvstore.SplitKey(key)
	return ok && strings.HasPrefix(string(group), prefix)
}
