package metrics

import (
	"slices"

	"example.com/kvstore"
)

// This file lists the metrics that have no labels.

// A metricDef defines one metric: its name without the prefix, its help text, and a function that extracts its value.
type metricDef[Reading any] struct {
	name, help string
	value      func(Reading) any
}

// A statusSummary is a Status plus this node's own entry and the number of unresponsive members.
type statusSummary struct {
	*kvstore.Status
	self   kvstore.MemberStatus
	silent int
}

// clusterMetrics defines the metrics derived from the cluster's status. None has a series per member, because the
// number of series across all nodes would then grow quadratically.
var clusterMetrics = []metricDef[*statusSummary]{
	{"silent_members", "Members that did not answer the latest poll.", func(r *statusSummary) any { return r.silent }},
	{"epoch", "Latest known membership epoch.", func(r *statusSummary) any { return r.Epoch }},
	{"replicas", "Replication factor per data centre.", func(r *statusSummary) any { return r.N }},
	{"missing_replicas", "Replicas missing per key because there are too few members.",
		func(r *statusSummary) any { return r.MissingReplicas }},
	{"owned_partitions", "Partitions that this node owns or is receiving.", func(r *statusSummary) any { return r.self.Partitions }},
	{"lacking_partitions", "Partitions with missing data on this node.", func(r *statusSummary) any { return r.self.Lacking }},
	{"at_risk_partitions", "Partitions without a quorum if one more member fails.", func(r *statusSummary) any { return r.AtRisk }},
	{"no_quorum_partitions", "Partitions without a quorum, as this node sees it.", func(r *statusSummary) any { return r.NoQuorum }},
	{"safe_to_stop", "Whether all keys keep their quorum without this node.", func(r *statusSummary) any { return r.self.SafeToStop }},
	{"change_running", "Whether a membership change is in progress.", func(r *statusSummary) any { return r.Change != nil }},
	{"change_waiting", "Whether a membership change is blocked.",
		func(r *statusSummary) any { return r.Change != nil && r.Change.Waiting != "" }},
	{"archive_restorable_until_timestamp_seconds", "Latest restorable time; 0 if there is none.",
		func(r *statusSummary) any { return max(r.Archive.RestorableUntil.Unix(), 0) }},
	{"archive_behind_seconds", "Archive lag (the current RPO); 0 without an archive.",
		func(r *statusSummary) any { return r.Archive.Behind.Seconds() }},
	{"archive_gaps", "Recent gaps in the archive's restorable range.",
		func(r *statusSummary) any { return len(r.Archive.Gaps) }},
	{"archive_last_gap_timestamp_seconds", "End of the archive's last gap; 0 if there is none.",
		func(r *statusSummary) any {
			if len(r.Archive.Gaps) == 0 {
				return 0
			}
			return r.Archive.Gaps[len(r.Archive.Gaps)-1].Before.Unix()
		}},
	{"archive_faulty", "Whether any member reports an archive problem.",
		func(r *statusSummary) any { return r.Archive.Fault != "" }},
	{"advice_pending", "Whether the status reports a problem to fix.",
		func(r *statusSummary) any {
			return slices.ContainsFunc(r.Problems, func(p kvstore.Problem) bool { return p.Alerts })
		}},
	{"grants_faulty", "Whether the last reload of the grants failed.",
		func(r *statusSummary) any { return r.GrantsFault != "" }},
}

var nodeMetrics = []metricDef[*kvstore.Metrics]{
	// These metrics describe calls.
	{"reads_total", "Key reads requested by callers.", func(r *kvstore.Metrics) any { return r.Gets }},
	{"writes_total", "Key writes requested by callers.",
		func(r *kvstore.Metrics) any { return r.Puts + r.Deletes + r.Updates }},
	{"read_failures_total", "Failed reads, excluding keys not found and cancelled calls.",
		func(r *kvstore.Metrics) any { return r.FailedGets }},
	{"write_failures_total", "Failed writes, excluding cancelled calls.", func(r *kvstore.Metrics) any { return r.FailedWrites }},
	{"writes_refused_total", "Writes refused before being sent, because their owners could not keep up.",
		func(r *kvstore.Metrics) any { return r.RefusedWrites }},
	{"calls_refused_total", "Calls refused because the limit of calls in flight was reached.",
		func(r *kvstore.Metrics) any { return r.RefusedCalls }},
	{"served_reads_total", "Replica reads for other coordinators.", func(r *kvstore.Metrics) any { return r.ServedReads }},
	{"served_checksums_total", "Reads for other coordinators answered from a checksum, without a replica read.",
		func(r *kvstore.Metrics) any { return r.ServedChecksums }},
	{"served_writes_total", "Replica writes for other coordinators.", func(r *kvstore.Metrics) any { return r.ServedWrites }},
	{"forwards_total", "Calls forwarded to another member.", func(r *kvstore.Metrics) any { return r.Forwards }},
	{"spare_reads_total", "Hedged reads, sent because a replica was slow.",
		func(r *kvstore.Metrics) any { return r.SpareReads }},
	{"restamps_total", "Writes retried because a replica had a newer timestamp.",
		func(r *kvstore.Metrics) any { return r.Restamps }},
	{"ballots_total", "Paxos ballots proposed.", func(r *kvstore.Metrics) any { return r.Ballots }},
	{"outbid_ballots_total", "Paxos ballots retried because of contention.",
		func(r *kvstore.Metrics) any { return r.Outbid }},
	{"seals_total", "Values rewritten unchanged so that a majority agrees on them.",
		func(r *kvstore.Metrics) any { return r.Seals }},
	{"update_reruns_total", "Updates that ran their function again.", func(r *kvstore.Metrics) any { return r.Reruns }},
	{"expired_requests_total", "Requests dropped because the caller had stopped waiting.", func(r *kvstore.Metrics) any { return r.Expired }},

	// These metrics describe watches and repair.
	{"read_repairs_total", "Reads that found inconsistent replicas.", func(r *kvstore.Metrics) any { return r.WriteBacks }},
	{"watches", "Active watches, including those of clients.", func(r *kvstore.Metrics) any { return r.Watches }},
	{"stale_watches", "Watches not confirmed as up to date for 3 s.",
		func(r *kvstore.Metrics) any { return r.StaleWatches }},
	{"watch_bytes", "Memory used by the watched keys and values.", func(r *kvstore.Metrics) any { return r.WatchBytes }},
	{"watch_links", "Nodes subscribed to this node's changes.", func(r *kvstore.Metrics) any { return r.WatchLinks }},
	{"watch_reports_total", "Change notifications received from owners.", func(r *kvstore.Metrics) any { return r.WatchReports }},
	{"watch_listings_total", "Full listings of watched keys by an owner.", func(r *kvstore.Metrics) any { return r.WatchListings }},
	{"pending_hints", "Writes awaiting hinted handoff.", func(r *kvstore.Metrics) any { return r.PendingHints }},
	{"pending_hint_bytes", "Size of the pending hints.", func(r *kvstore.Metrics) any { return r.PendingHintBytes }},
	{"hint_age_seconds", "How long hints have been continuously pending.",
		func(r *kvstore.Metrics) any { return r.HintAge.Seconds() }},
	{"hints_kept_total", "Hints stored, before merging those for the same key and member.",
		func(r *kvstore.Metrics) any { return r.HintsKept }},
	{"hints_delivered_total", "Hints delivered.", func(r *kvstore.Metrics) any { return r.HintsDelivered }},
	{"hints_dropped_total", "Hints that could not be stored.", func(r *kvstore.Metrics) any { return r.HintsDropped }},
	{"exchanges_total", "Anti-entropy comparisons with other replicas.", func(r *kvstore.Metrics) any { return r.Exchanges }},
	{"exchange_failures_total", "Failed anti-entropy comparisons.", func(r *kvstore.Metrics) any { return r.FailedExchanges }},
	{"exchange_bytes_total", "Anti-entropy traffic.", func(r *kvstore.Metrics) any { return r.ExchangeBytes }},
	{"rounds_total", "Rounds that confirmed or advanced the tombstone GC horizon.",
		func(r *kvstore.Metrics) any { return r.Rounds }},
	{"round_failures_total", "Failed attempts to advance the tombstone GC horizon.", func(r *kvstore.Metrics) any { return r.FailedRounds }},
	{"horizon_age_seconds", "Time since all replicas of this node's partitions were known to match.",
		func(r *kvstore.Metrics) any { return r.HorizonAge.Seconds() }},
	{"catch_up_age_seconds", "How long this node has been missing data.",
		func(r *kvstore.Metrics) any { return r.CatchUpAge.Seconds() }},
	{"catch_up_stall_seconds", "How long this node has been missing data without making progress.",
		func(r *kvstore.Metrics) any { return r.CatchUpStall.Seconds() }},
	{"move_age_seconds", "How long this node has had partitions to fetch for rebalancing.",
		func(r *kvstore.Metrics) any { return r.MoveAge.Seconds() }},
	{"damages_total", "Detected losses of local data.", func(r *kvstore.Metrics) any { return r.Damages }},
	{"incomplete_partitions", "Partitions not yet rebuilt after local data loss.", func(r *kvstore.Metrics) any { return r.Incomplete }},
	{"log_lines_dropped_total", "Log lines dropped because the output was slow or closed.",
		func(r *kvstore.Metrics) any { return r.DroppedLogLines }},
	{"access_denied_total", "Calls and connections that failed authentication or authorization.",
		func(r *kvstore.Metrics) any { return r.Denied }},
	{"audit_lines_dropped_total", "Audit lines dropped by the rate limit or a slow output.",
		func(r *kvstore.Metrics) any { return r.DroppedAuditLines }},
	{"move_received_bytes_total", "Data received for rebalancing.", func(r *kvstore.Metrics) any { return r.MovedInBytes }},
	{"move_sent_bytes_total", "Data sent for rebalancing.", func(r *kvstore.Metrics) any { return r.MovedOutBytes }},

	// These metrics describe the storage engine.
	{"log_syncs_total", "Syncs of the write-ahead log.", func(r *kvstore.Metrics) any { return r.Engine.Syncs }},
	{"log_written_bytes_total", "Data written to the write-ahead log.", func(r *kvstore.Metrics) any { return r.Engine.LogBytes }},
	{"log_stall_seconds_total", "Time that writes stalled waiting for a flush.",
		func(r *kvstore.Metrics) any { return r.Engine.StallTime.Seconds() }},
	{"write_delay_seconds_total", "Time that writes were throttled to avoid stalls.",
		func(r *kvstore.Metrics) any { return r.Engine.DelayTime.Seconds() }},
	{"flushed_bytes_total", "Data written by flushes.", func(r *kvstore.Metrics) any { return r.Engine.FlushedBytes }},
	{"compacted_bytes_total", "Data written by compactions.", func(r *kvstore.Metrics) any { return r.Engine.CompactedBytes }},
	{"compaction_debt_bytes", "Data awaiting compaction.", func(r *kvstore.Metrics) any { return r.Engine.DebtBytes }},
	{"compaction_age_seconds", "How long pending compactions have waited.",
		func(r *kvstore.Metrics) any { return r.Engine.DebtAge.Seconds() }},
	{"tables", "Tables on disk.", func(r *kvstore.Metrics) any { return r.Engine.Tables }},
	{"table_bytes", "Size of all tables.", func(r *kvstore.Metrics) any { return r.Engine.TableBytes }},
	{"cold_table_bytes", "Size of the tables in the cold directory.", func(r *kvstore.Metrics) any { return r.Engine.ColdBytes }},
	{"table_records", "Records in tables, counting a key once per table.",
		func(r *kvstore.Metrics) any { return r.Engine.Records }},
	{"table_tombstones", "Tombstones in tables.", func(r *kvstore.Metrics) any { return r.Engine.Tombstones }},
	{"memory_budget_bytes", "Memory that the engine may use.", func(r *kvstore.Metrics) any { return r.Engine.MemoryBudget }},
	{"memtable_bytes", "Memory used by the memtables.", func(r *kvstore.Metrics) any { return r.Engine.MemtableBytes }},
	{"index_bytes", "Memory used by indexes and filters.", func(r *kvstore.Metrics) any { return r.Engine.MetadataBytes }},
	{"cache_bytes", "Memory used by the record cache.", func(r *kvstore.Metrics) any { return r.Engine.CacheBytes }},
	{"cache_hits_total", "Record cache hits.", func(r *kvstore.Metrics) any { return r.Engine.CacheHits }},
	{"cache_misses_total", "Record cache misses.", func(r *kvstore.Metrics) any { return r.Engine.CacheMisses }},

	// These metrics describe the network transport.
	{"transport_connections", "Open connections of the native protocol.", func(r *kvstore.Metrics) any { return r.Transport.Open }},
	{"transport_sent_bytes_total", "Data sent over the native protocol.", func(r *kvstore.Metrics) any { return r.Transport.BytesOut }},
	{"transport_received_bytes_total", "Data received over the native protocol.", func(r *kvstore.Metrics) any { return r.Transport.BytesIn }},
	{"transport_lost_connections_total", "This node's connections that have closed.", func(r *kvstore.Metrics) any { return r.Transport.Lost }},
	{"transport_refused_handshakes_total", "Failed handshakes of incoming connections.",
		func(r *kvstore.Metrics) any { return r.Transport.Refused }},
	{"transport_timeouts_total", "Requests that timed out.", func(r *kvstore.Metrics) any { return r.Transport.Expired }},
}
