package resp

import (
	"encoding/hex"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/contrib/resp/internal/script"
)

func infoCommand(r *request) error {
	wanted := func(title string) bool {
		for i := 1; i < len(r.args); i++ {
			if slices.Contains([]string{strings.ToUpper(title), "ALL", "DEFAULT", "EVERYTHING"}, r.upperArg(i)) {
				return true
			}
		}
		return len(r.args) == 1
	}
	var sections []string
	add := func(title string, fields ...any) {
		if wanted(title) {
			sections = append(sections, "# "+title+"\r\n"+formatInfoFields(fields...))
		}
	}
	buffered, evicted := r.server.budget.stats()
	add("Server", "redis_version", script.RedisVersion, "server_name", "kvstore", "redis_mode", "cluster", "process_id", os.Getpid(),
		"tcp_port", r.server.listener.Addr().(*net.TCPAddr).Port, "uptime_in_seconds", int64(time.Since(r.server.started).Seconds()),
		"kvstore_cluster_id", r.server.clusterID())
	add("Clients", "connected_clients", len(r.server.connections()), "maxclients", r.server.opts.MaxConnections)
	add("Memory", "mem_clients_normal", buffered, "maxmemory_policy", "noeviction")
	add("Persistence", "loading", 0)
	add("Stats", "total_connections_received", r.server.accepted.Load(), "total_commands_processed", r.server.commands.Load(),
		"rejected_connections", r.server.rejected.Load(), "evicted_clients", evicted, "total_redirects", r.server.redirects.Load())
	add("Replication", "role", "master", "connected_slaves", 0)
	add("Cluster", "cluster_enabled", 1)
	// Dump tools skip a database that has no line here. Unlike Redis, list it even with a count of 0, because the
	// estimate can be 0 while there are keys.
	keys := r.server.db.EstimatedKeys()
	add("Keyspace", "estimated_keys", keys, "db0", fmt.Sprintf("keys=%d,expires=0,avg_ttl=0", keys))
	return r.answer(verbatimReply(strings.Join(sections, "\r\n")))
}

// clusterID returns the random ID of the node's cluster, or "" before the node has joined one. kvctl uses it to notice
// a copy of a cluster to itself.
func (s *Server) clusterID() string {
	v := s.node.View()
	if v == nil {
		return ""
	}
	return hex.EncodeToString(v.Cluster[:])
}

// formatInfoFields formats alternating names and values as "name:value" lines.
func formatInfoFields(fields ...any) string {
	var b strings.Builder
	for pair := range slices.Chunk(fields, 2) {
		fmt.Fprintf(&b, "%v:%v\r\n", pair[0], pair[1])
	}
	return b.String()
}

// configCommand implements CONFIG GET for the settings that tools and clients query at startup.
func configCommand(r *request) error {
	if r.upperArg(1) != "GET" || len(r.args) < 3 {
		return r.unknownSubcommandError("GET")
	}
	var found mapReply
	patterns := r.stringArgsFrom(2)
	for _, s := range [][2]string{
		{"appendonly", "yes"}, {"save", ""}, {"databases", "1"}, {"timeout", "0"},
		{"maxclients", strconv.Itoa(r.server.opts.MaxConnections)}, {"maxmemory", "0"}, {"maxmemory-policy", "noeviction"},
		{"cluster-enabled", "yes"}, {"cluster-require-full-coverage", "no"},
	} {
		if slices.ContainsFunc(patterns, func(p string) bool { return matchGlob(strings.ToLower(p), s[0]) }) {
			found = append(found, s[0], s[1])
		}
	}
	return r.answer(found)
}

func timeCommand(r *request) error {
	now := r.now()
	return r.answer([]string{strconv.FormatInt(now.Unix(), 10), strconv.Itoa(now.Nanosecond() / 1000)})
}
