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

// minGroupSearchTime is the shortest timeout for checking whether --prefix also matches the name of a key group.
const minGroupSearchTime = time.Second

// nameSeparators are the characters that usually end one part of a name.
const nameSeparators = "/:"

// A selection holds the flags that choose the keys of scan, export, undo and del.
type selection struct {
	// prefix is the start of the keys or, with --group, of the names in that group.
	prefix             string
	group, groupPrefix *groupFlag
	// searchAllGroups removes the timeout from the check of whether the prefix also matches the name of a key
	// group.
	searchAllGroups bool
	// groupNeedsAll is set if the command selects a whole group only with --all.
	groupNeedsAll bool
	// readable lists the prefixes to which checkGrant has found the client to be limited, if any.
	readable []string
}

func addSelectionFlags(cmd *cobra.Command) *selection {
	s := new(selection)
	cmd.Flags().StringVar(&s.prefix, "prefix", "", "select keys that begin with this `text`; with --group, names in the group")
	s.group = addGroupFlag(cmd)
	s.groupPrefix = addNamedGroupFlag(cmd, "group-prefix", "select the keys of all groups whose names begin with this `text`")
	return s
}

func (s *selection) validate() error {
	if s.groupPrefix.given && (s.group.given || s.prefix != "") {
		return usagef("--group-prefix cannot be combined with --group or a prefix; run the command once for each")
	}
	return nil
}

// selectPrefix returns the selection of the keys that begin with prefix.
func selectPrefix(prefix string) *selection {
	return &selection{prefix: prefix, group: new(groupFlag), groupPrefix: new(groupFlag)}
}

// selectsKeyGroups reports whether only keys of groups are selected.
func (s *selection) selectsKeyGroups() bool { return s.group.given || s.groupPrefix.given }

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

// scan iterates over the selected keys in kv, which is a cluster or an archive. It resumes at the cursor given as
// after, and retries transient failures. It warns if keys may be left out because the client may not read them, or
// because they are in groups.
func (s *selection) scan(
	ctx context.Context, r *remote, kv kvstore.KV, out *output, level kvstore.Consistency, after string,
	opts ...kvstore.ScanOption,
) iter.Seq2[kvstore.Item, error] {
	return func(yield func(kvstore.Item, error) bool) {
		groupScanPrefix, err := s.checkGrant(ctx, r, out)
		if err != nil {
			yield(kvstore.Item{}, err)
			return
		}
		prefix := s.prefix
		opts := slices.Clip(opts)
		if s.groupPrefix.given {
			prefix = groupScanPrefix
		} else if s.group.given {
			opts = append(opts, s.group.Group)
		}
		began := time.Now()
		failed := false
		isEmpty := true
		for it, err := range r.newRetrier(out).scan(ctx, kv, level, prefix, after, opts...) {
			if err == nil && s.groupPrefix.given && !groupHasPrefix(it.Key, string(s.groupPrefix.Group)) {
				continue
			}
			failed = failed || err != nil
			isEmpty = false
			if !yield(it, err) {
				return
			}
		}
		if isEmpty && after == "" {
			s.warnIfPattern(out)
		}
		if !failed && !s.selectsKeyGroups() && s.prefix != "" {
			s.warnIfPrefixMatchesGroup(ctx, kv, out, time.Since(began), level, groupScanPrefix)
		}
	}
}

// warnIfPattern explains why nothing was selected, if the selection has a wildcard or its group looks like a prefix.
func (s *selection) warnIfPattern(out *output) {
	if strings.ContainsAny(s.String(), wildcards) {
		out.notef("there are no keys %v; a prefix is not a pattern, so leave out any wildcard", s)
	} else if name := string(s.group.Group); s.prefix == "" && strings.TrimRight(name, nameSeparators) != name {
		out.notef("no keys %v were selected; --group takes the whole name of one group, not a prefix", s)
	}
}

// checkGrant warns if the client's grant may hide selected keys.
//
// It also returns the key prefix with which this client can scan all key groups. That is groupMarker if the client
// may read every key. A client with a limited grant may not scan that prefix, so the result is "" if the grant is
// limited or unknown.
func (s *selection) checkGrant(ctx context.Context, r *remote, out *output) (groupScanPrefix string, err error) {
	if r.Client == nil || s.group.given {
		// No keys can be hidden: grants do not apply to an archive, and they allow either all of a group or none of
		// it.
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
	s.readable = status.Readable
	coversPart := func(readable string) bool { return strings.HasPrefix(readable, prefix) }
	if s.mayReadAll(prefix) {
		return "", nil
	}
	if s.groupPrefix.given && !slices.ContainsFunc(status.Readable, coversPart) {
		return "", exitf(exitDenied, "access denied: the grant may not read the keys %v; use a token that may", s)
	}
	out.notef("the grant leaves out all keys but those that begin with %q; for all, use a token that may read them",
		status.Readable)
	return "", nil
}

// mayReadAll reports whether the client's grant covers all keys and groups that begin with prefix.
func (s *selection) mayReadAll(prefix string) bool {
	return s.readable == nil || slices.ContainsFunc(s.readable, func(readable string) bool { return strings.HasPrefix(prefix, readable) })
}

// warnIfPrefixMatchesGroup warns if s.prefix matches the name of a key group, because a prefix scan skips the keys in
// groups. Groups have no index, so this takes a second scan, which stops at the first match. Its timeout, if any,
// grows with scanTime, the duration of the first scan.
func (s *selection) warnIfPrefixMatchesGroup(
	ctx context.Context, kv kvstore.KV, out *output, scanTime time.Duration, level kvstore.Consistency, groupScanPrefix string,
) {
	for _, group := range s.groupsNamedByPrefix() {
		// A node would log a forbidden read, and count it towards an alert.
		if s.mayReadAll(string(group)) && groupExists(ctx, kv, group, level) {
			s.warnPrefixSkipsGroup(out, group)
			return
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if !s.searchAllGroups {
		// Cancel with a timer instead of setting a deadline. A deadline is sent to the nodes, which would treat its
		// expiry as a timeout of their peers.
		timer := time.AfterFunc(max(minGroupSearchTime, scanTime/10), cancel)
		defer timer.Stop()
	}
	for it, err := range kv.Scan(ctx, level, kvstore.Prefix(groupScanPrefix), kvstore.KeysOnly) {
		if err != nil && !errors.Is(err, kvstore.ErrDataLoss) {
			out.notef("any groups that begin with %q are left out; --group selects one group, and --group-prefix all of them", s.prefix)
			return
		}
		if groupHasPrefix(it.Key, s.prefix) {
			group, _, _ := kvstore.SplitKey(it.Key)
			s.warnPrefixSkipsGroup(out, group)
			return
		}
	}
}

// groupsNamedByPrefix returns the groups that the user may have meant by s.prefix.
func (s *selection) groupsNamedByPrefix() []kvstore.Group {
	return slices.Compact([]kvstore.Group{kvstore.Group(s.prefix), kvstore.Group(strings.TrimRight(s.prefix, nameSeparators))})
}

// warnPrefixSkipsGroup tells the user that s.prefix has left out a group. It advises --group-prefix only for a prefix
// that ends with a separator, because "sessions/ann" would also select the group "sessions/anna".
func (s *selection) warnPrefixSkipsGroup(out *output, group kvstore.Group) {
	all := ""
	if s.groupNeedsAll {
		all = " --all"
	}
	switch {
	case slices.Contains(s.groupsNamedByPrefix(), group):
		out.notef("the keys of all groups are left out; select the group of that name with --group %s%s", quoteForAdvice(string(group)), all)
	case strings.TrimRight(s.prefix, nameSeparators) != s.prefix:
		out.notef("the keys of groups such as %q are left out; select them with --group-prefix %s", group, quoteForAdvice(s.prefix))
	default:
		out.notef("the keys of groups such as %q are left out; to select a group, give its whole name as --group", group)
	}
}

// groupHasPrefix reports whether key belongs to a group whose name begins with prefix.
func groupHasPrefix(key, prefix string) bool {
	group, _, ok := kvstore.SplitKey(key)
	return ok && strings.HasPrefix(string(group), prefix)
}
