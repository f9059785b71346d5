package rediscopy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// This file checks a server before and during a copy. A check returns notes for risks and for what it could not
// find out, and an error only if the copy is wrong.

// parsePairs parses a list of names and values, such as the lines of INFO or the parts of one line.
func parsePairs(text, betweenPairs, afterName string) map[string]string {
	pairs := map[string]string{}
	for pair := range strings.SplitSeq(text, betweenPairs) {
		if name, value, ok := strings.Cut(pair, afterName); ok {
			pairs[name] = strings.TrimSpace(value)
		}
	}
	return pairs
}

// readInfo returns a section of INFO for the server or for each primary of a cluster, by address. It fails if one of
// the required fields is missing, as with some proxies.
func (c *Client) readInfo(ctx context.Context, section string, required ...string) (map[string]map[string]string, error) {
	nodes, err := primaries(ctx, c.redis)
	if err != nil {
		return nil, c.explain(err)
	}
	servers := map[string]map[string]string{}
	for _, node := range nodes {
		text, err := node.Info(ctx, section).Result()
		if isErrorReply(err) {
			return nil, errors.New("the server does not allow INFO")
		}
		if err != nil {
			return nil, c.explain(err)
		}
		info := parsePairs(text, "\n", ":")
		if text == "" || slices.ContainsFunc(required, func(field string) bool { return info[field] == "" }) {
			return nil, fmt.Errorf("INFO %s does not report it", section)
		}
		servers[node.Options().Addr] = info
	}
	return servers, nil
}

func notChecked(what string, cause error) string {
	return fmt.Sprintf("not checked: %s (%v)", what, cause)
}

// CheckReplica fails if the server is a replica that has lost the link to its primary.
func (c *Client) CheckReplica(ctx context.Context) (notes []string, err error) {
	isReplica := c.isReplica
	servers, err := c.readInfo(ctx, "replication", "role")
	if err != nil {
		notes = append(notes, notChecked("whether the server is a replica that has lost its link", err))
	}
	for addr, info := range servers {
		link, hasPrimary := info["master_link_status"]
		if hasPrimary && link != "up" && !c.AllowStaleReplica {
			return nil, fmt.Errorf("the Redis server at %s: %w: it is a replica without a link to its primary, so its data may be stale; "+
				"use the primary or, if that is permanently gone, run REPLICAOF NO ONE on the replica; "+
				"--allow-stale-replica accepts the risk", addr, ErrUnavailable)
		}
		isReplica = isReplica || hasPrimary
	}
	if isReplica {
		notes = append(notes, "warning: the server is a replica, which may lack the latest writes and does not see all commands in use; "+
			"use the primary for the last run")
	}
	return notes, nil
}

// CheckSource describes the data that an import leaves out, and what the server's clients would miss in kvstore.
func (c *Client) CheckSource(ctx context.Context) []string {
	notes := append(c.CheckOtherDatabases(ctx), c.checkCommands(ctx)...)
	switch policy, err := c.evictionPolicy(ctx); {
	case err != nil:
		notes = append(notes, notChecked("whether Redis evicts keys, which kvstore never does", err))
	case strings.HasPrefix(policy, "allkeys"):
		notes = append(notes, fmt.Sprintf("warning: Redis evicts keys (%s), but kvstore never does, so cached values need a TTL", policy))
	}
	return notes
}

// CheckOtherDatabases names the databases whose keys an import leaves out.
func (c *Client) CheckOtherDatabases(ctx context.Context) (notes []string) {
	servers, err := c.readInfo(ctx, "keyspace")
	if err != nil {
		return []string{notChecked("whether other databases have keys", err)}
	}
	for _, info := range servers {
		for _, name := range slices.Sorted(maps.Keys(info)) {
			if number, ok := strings.CutPrefix(name, "db"); ok && number != strconv.Itoa(c.endpoint.Database) {
				keys := parsePairs(info[name], ",", "=")["keys"]
				notes = append(notes, fmt.Sprintf("the %s keys of database %s are left out; to copy them, end the URL with /%[2]s", keys, number))
			}
		}
	}
	return notes
}

// evictionPolicy returns the policy of a server that evicts keys when it is full, or "" if none does.
func (c *Client) evictionPolicy(ctx context.Context) (string, error) {
	servers, err := c.readInfo(ctx, "memory", "maxmemory_policy")
	for _, info := range servers {
		if info["maxmemory"] != "0" && info["maxmemory_policy"] != "noeviction" {
			return info["maxmemory_policy"], nil
		}
	}
	return "", err
}

// CheckTarget describes the risks of an export to the server. It must be called before CheckEvictions.
func (c *Client) CheckTarget(ctx context.Context) (notes []string) {
	if c.isReplica {
		notes = append(notes, "warning: the server is a replica, which refuses writes or loses them; export to its primary")
	}
	switch policy, err := c.evictionPolicy(ctx); {
	case err != nil:
		notes = append(notes, notChecked("whether the maxmemory-policy is noeviction", err))
	case policy != "":
		notes = append(notes, fmt.Sprintf("warning: Redis evicts keys when it is full (%s); set its maxmemory-policy to noeviction", policy))
	}
	var err error
	if c.evictions, err = c.countEvictions(ctx); err != nil {
		notes = append(notes, notChecked("whether Redis evicts keys during the export", err)+"; check that in a separate run with --verify")
	}
	return notes
}

// CheckEvictions fails if a server has evicted keys since CheckTarget.
func (c *Client) CheckEvictions(ctx context.Context) error {
	if c.evictions == nil {
		return nil
	}
	now, err := c.countEvictions(ctx)
	for addr, before := range c.evictions {
		if now[addr] > before {
			return fmt.Errorf("%w: the Redis server at %s has evicted %d keys during the copy; "+
				"raise its maxmemory, and set its maxmemory-policy to noeviction", ErrDataLoss, addr, now[addr]-before)
		}
	}
	return err
}

func (c *Client) countEvictions(ctx context.Context) (map[string]int64, error) {
	servers, err := c.readInfo(ctx, "stats", "evicted_keys")
	if err != nil {
		return nil, err
	}
	counts := map[string]int64{}
	for addr, info := range servers {
		if counts[addr], err = strconv.ParseInt(info["evicted_keys"], 10, 64); err != nil {
			return nil, errors.New("evicted_keys in INFO is not a number")
		}
	}
	return counts, nil
}
