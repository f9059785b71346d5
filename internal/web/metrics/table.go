package metrics

import "example.com/kvstore"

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
	{"silent_members", "Members that did not answer this node just now.", func(r *statusSummary) any { return r.silent }},
	{"epoch", "The newest epoch that this node knows.", func(r *statusSummary) any { return r.Epoch }},
	{"replicas", "The wanted number of replicas in each data centre.", func(r *statusSummary) any { return r.N }},
	{"missing_replicas", "Replicas that each key has fewer than wanted, for lack of members.",
		func(r *statusSummary) any { return r.MissingReplicas }},
	{"owned_partitions", "Partitions that this node owns or gains.", func(r *statusSummary) any { return r.self.Partitions }},
	{"lacking_partitions", "Partitions whose data this node has yet to get.", func(r *statusSummary) any { return r.self.Lacking }},
	{"at_risk_partitions", "Partitions without a quorum if one more member goes.", func(r *statusSummary) any { return r.AtRisk }},
	{"no_quorum_partitions", "Partitions without a quorum, as this node sees it.", func(r *statusSummary) any { return r.NoQuorum }},
	{"safe_to_stop", "Whether all keys keep their quorum without this node.", func(r *statusSummary) any { return r.self.SafeToStop }},
	{"change_running", "Whether the members are being changed.", func(r *statusSummary) any { return r.Change != nil }},
	{"change_waiting", "Whether something holds that change up.",
		func(r *statusSummary) any { return r.Change != nil && r.Change.Waiting != "" }},
	{"archive_restorable_until_timestamp_seconds", "The latest time that the archive can be restored to; 0 if there is none.",
		func(r *statusSummary) any { return max(r.Archive.RestorableUntil.Unix(), 0) }},
	{"archive_behind_seconds", "Time whose writes could be lost with all disks; 0 without an archive.",
		func(r *statusSummary) any { return r.Archive.Behind.Seconds() }},
	{"archive_gaps", "Recent periods within the archive's range that cannot be restored.",
		func(r *statusSummary) any { return len(r.Archive.Gaps) }},
	{"archive_last_gap_timestamp_seconds", "The end of the last period that cannot be restored; 0 if there is none.",
		func(r *statusSummary) any {
			if len(r.Archive.Gaps) == 0 {
				return 0
			}
			return r.Archive.Gaps[len(r.Archive.Gaps)-1].Before.Unix()
		}},
	{"archive_faulty", "Whether some member has trouble with the archive; the status says which.",
		func(r *statusSummary) any { return r.Archive.Fault != "" }},
	{"advice_pending", "Whether the status of this node has advice, such as for seeds of another cluster.",
		func(r *statusSummary) any { return r.Advice != "" }},
	{"grants_faulty", "Whether this node keeps its earlier grants, since it could not use the last change.",
		func(r *statusSummary) any { return r.GrantsFault != "" }},
}

var nodeMetrics = []metricDef[*kvstore.Metrics]{
	// These metrics describe calls.
	{"reads_total", "Keys that callers asked this node for.", func(r *kvstore.Metrics) any { return r.Gets }},
	{"writes_total", "Keys that callers asked this node to change.",
		func(r *kvstore.Metrics) any { return r.Puts + r.Deletes + r.Updates }},
	{"read_failures_total", "Reads that failed; an absent key is no failure.", func(r *kvstore.Metrics) any { return r.FailedGets }},
	{"write_failures_total", "Writes that failed.", func(r *kvstore.Metrics) any { return r.FailedWrites }},
	{"served_reads_total", "Reads for other coordinators.", func(r *kvstore.Metrics) any { return r.ServedReads }},
	{"served_writes_total", "Writes for other coordinators.", func(r *kvstore.Metrics) any { return r.ServedWrites }},
	{"forwards_total", "Calls handed to another member.", func(r *kvstore.Metrics) any { return r.Forwards }},
	{"spare_reads_total", "Reads that asked one more owner, as the first were slow.",
		func(r *kvstore.Metrics) any { return r.SpareReads }},
	{"restamps_total", "Writes that were sent again with a later timestamp, because an owner had a newer one.",
		func(r *kvstore.Metrics) any { return r.Restamps }},
	{"ballots_total", "Ballots proposed for conditions, updates and the level strong.", func(r *kvstore.Metrics) any { return r.Ballots }},
	{"outbid_ballots_total", "Ballots that met another call of their key, and were repeated.",
		func(r *kvstore.Metrics) any { return r.Outbid }},
	{"seals_total", "Values that a strong call wrote again unchanged, so that a majority agrees on them.",
		func(r *kvstore.Metrics) any { return r.Seals }},
	{"update_reruns_total", "Updates that ran their function again.", func(r *kvstore.Metrics) any { return r.Reruns }},
	{"expired_requests_total", "Requests dropped since nobody waited any more.", func(r *kvstore.Metrics) any { return r.Expired }},

	// These metrics describe watches and repair.
	{"read_repairs_total", "Reads that found their owners different.", func(r *kvstore.Metrics) any { return r.WriteBacks }},
	{"watches", "Watches that run at this node, those of clients among them.", func(r *kvstore.Metrics) any { return r.Watches }},
	{"stale_watches", "Watches that have been unable to confirm for 3 s that they are up to date.",
		func(r *kvstore.Metrics) any { return r.StaleWatches }},
	{"watch_bytes", "Memory of the watched keys and values.", func(r *kvstore.Metrics) any { return r.WatchBytes }},
	{"watch_links", "Nodes that this one tells of its changes.", func(r *kvstore.Metrics) any { return r.WatchLinks }},
	{"watch_reports_total", "Changes that owners reported to this node.", func(r *kvstore.Metrics) any { return r.WatchReports }},
	{"watch_listings_total", "Times that an owner listed the keys of a watch.", func(r *kvstore.Metrics) any { return r.WatchListings }},
	{"pending_hints", "Writes kept for members that missed them.", func(r *kvstore.Metrics) any { return r.PendingHints }},
	{"pending_hint_bytes", "Size of the pending hints.", func(r *kvstore.Metrics) any { return r.PendingHintBytes }},
	{"hint_age_seconds", "Time for which this node has kept hints without a break.",
		func(r *kvstore.Metrics) any { return r.HintAge.Seconds() }},
	{"hints_kept_total", "Hints stored. Those of one key and member merge, so fewer may be delivered.",
		func(r *kvstore.Metrics) any { return r.HintsKept }},
	{"hints_delivered_total", "Hints handed over.", func(r *kvstore.Metrics) any { return r.HintsDelivered }},
	{"hints_dropped_total", "Hints that could not be stored.", func(r *kvstore.Metrics) any { return r.HintsDropped }},
	{"exchanges_total", "Comparisons with other owners.", func(r *kvstore.Metrics) any { return r.Exchanges }},
	{"exchange_failures_total", "Comparisons that were not finished.", func(r *kvstore.Metrics) any { return r.FailedExchanges }},
	{"exchange_bytes_total", "Traffic of the comparisons.", func(r *kvstore.Metrics) any { return r.ExchangeBytes }},
	{"rounds_total", "Rounds that confirmed or raised a horizon, so that tombstones can go.",
		func(r *kvstore.Metrics) any { return r.Rounds }},
	{"round_failures_total", "Rounds that came to nothing.", func(r *kvstore.Metrics) any { return r.FailedRounds }},
	{"horizon_age_seconds", "Time since all owners of this node's partitions were last proven equal.",
		func(r *kvstore.Metrics) any { return r.HorizonAge.Seconds() }},
	{"catch_up_age_seconds", "Time for which this node has lacked data that it missed or lost.",
		func(r *kvstore.Metrics) any { return r.CatchUpAge.Seconds() }},
	{"move_age_seconds", "Time for which this node has had partitions to copy in a change of the members.",
		func(r *kvstore.Metrics) any { return r.MoveAge.Seconds() }},
	{"damages_total", "Times that data of this node was found to be lost.", func(r *kvstore.Metrics) any { return r.Damages }},
	{"incomplete_partitions", "Partitions that have not healed from such a loss.", func(r *kvstore.Metrics) any { return r.Incomplete }},
	{"log_lines_dropped_total", "Log lines whose reader was too slow, or gone.",
		func(r *kvstore.Metrics) any { return r.DroppedLogLines }},
	{"access_denied_total", "Calls and connections that were refused for their credentials or rights.",
		func(r *kvstore.Metrics) any { return r.Denied }},
	{"audit_lines_dropped_total", "Audit lines that were left out, or whose reader was too slow.",
		func(r *kvstore.Metrics) any { return r.DroppedAuditLines }},
	{"move_received_bytes_total", "Data received in changes of the members.", func(r *kvstore.Metrics) any { return r.MovedInBytes }},
	{"move_sent_bytes_total", "Data sent in changes of the members.", func(r *kvstore.Metrics) any { return r.MovedOutBytes }},

	// These metrics describe the storage engine.
	{"log_syncs_total", "Syncs of the commit log.", func(r *kvstore.Metrics) any { return r.Engine.Syncs }},
	{"log_written_bytes_total", "Data written to the commit log.", func(r *kvstore.Metrics) any { return r.Engine.LogBytes }},
	{"log_stall_seconds_total", "Time that the log waited for a flush.",
		func(r *kvstore.Metrics) any { return r.Engine.StallTime.Seconds() }},
	{"write_delay_seconds_total", "Time by which writes were slowed to avoid stalls.",
		func(r *kvstore.Metrics) any { return r.Engine.DelayTime.Seconds() }},
	{"flushed_bytes_total", "Data written by flushes.", func(r *kvstore.Metrics) any { return r.Engine.FlushedBytes }},
	{"compacted_bytes_total", "Data written by compactions.", func(r *kvstore.Metrics) any { return r.Engine.CompactedBytes }},
	{"compaction_debt_bytes", "Data that compactions have yet to read.", func(r *kvstore.Metrics) any { return r.Engine.DebtBytes }},
	{"compaction_age_seconds", "Time for which compactions that are due have waited to begin.",
		func(r *kvstore.Metrics) any { return r.Engine.DebtAge.Seconds() }},
	{"tables", "Tables on disk.", func(r *kvstore.Metrics) any { return r.Engine.Tables }},
	{"table_bytes", "Size of all tables.", func(r *kvstore.Metrics) any { return r.Engine.TableBytes }},
	{"cold_table_bytes", "Size of the tables in the cold directory.", func(r *kvstore.Metrics) any { return r.Engine.ColdBytes }},
	{"table_records", "Records in the engine's files on disk. A key counts once for each file that has it.",
		func(r *kvstore.Metrics) any { return r.Engine.Records }},
	{"table_tombstones", "Tombstones in tables.", func(r *kvstore.Metrics) any { return r.Engine.Tombstones }},
	{"memory_budget_bytes", "Memory that the engine may use.", func(r *kvstore.Metrics) any { return r.Engine.MemoryBudget }},
	{"memtable_bytes", "Memory of the memtables.", func(r *kvstore.Metrics) any { return r.Engine.MemtableBytes }},
	{"index_bytes", "Memory of indexes and filters.", func(r *kvstore.Metrics) any { return r.Engine.MetadataBytes }},
	{"cache_bytes", "Memory of the record cache.", func(r *kvstore.Metrics) any { return r.Engine.CacheBytes }},
	{"cache_hits_total", "Reads that the cache answered.", func(r *kvstore.Metrics) any { return r.Engine.CacheHits }},
	{"cache_misses_total", "Reads that went on to tables.", func(r *kvstore.Metrics) any { return r.Engine.CacheMisses }},

	// These metrics describe the network transport.
	{"transport_connections", "Open connections in the nodes' own protocol.", func(r *kvstore.Metrics) any { return r.Transport.Open }},
	{"transport_sent_bytes_total", "Data sent over them.", func(r *kvstore.Metrics) any { return r.Transport.BytesOut }},
	{"transport_received_bytes_total", "Data received over them.", func(r *kvstore.Metrics) any { return r.Transport.BytesIn }},
	{"transport_lost_connections_total", "Connections of this node that ended.", func(r *kvstore.Metrics) any { return r.Transport.Lost }},
	{"transport_refused_handshakes_total", "Connections to this node whose handshake failed.",
		func(r *kvstore.Metrics) any { return r.Transport.Refused }},
	{"transport_timeouts_total", "Requests that got no answer in time.", func(r *kvstore.Metrics) any { return r.Transport.Expired }},
}
