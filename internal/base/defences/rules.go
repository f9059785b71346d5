//go:build !invariants

package defences

// These rules govern reads (I4).
const (
	// WriteBack makes a quorum read send the merged record to the owners that lack it (read repair).
	WriteBack = true
	// WaitBack makes a read wait until read repair has stored the record on enough owners.
	WaitBack = true
	// ReadRepair extends read repair to all owners that are behind, beyond those that the quorum needs.
	ReadRepair = true
	// Digests makes a read fetch full values if an owner's digest may stand for a newer or concurrent value that the
	// read lacks.
	Digests = true
	// SpareReads makes a read or scan ask another owner when the first ones are slow (a hedged read).
	SpareReads = true
	// SlowLast makes the coordinator ask slow or unresponsive owners last.
	SlowLast = true
	// LookAgain repeats a read whose read repair was very slow. In that time, an owner that counted towards the
	// quorum may have lost the record.
	LookAgain = true
	// Disputed keeps a read from returning a value that only a minority of the owners holds, if another owner may
	// have deleted the value and purged the tombstone (I5).
	Disputed = true
	// SpannedRound repeats a read that found nothing if tombstone GC may have advanced between the owners' answers.
	SpannedRound = true
	// TTL makes reads treat an expired value as missing.
	TTL = true
)

// These rules govern writes and sessions.
const (
	// Restamp retries a write with a higher timestamp when an owner reports that it is superseded.
	Restamp = true
	// Outcomes reports a failed write's outcome as unknown if an owner may have stored it.
	Outcomes = true
	// BatchStatus evaluates an owner's status separately for each key of a batch.
	BatchStatus = true
	// Expiry drops queued work whose deadline has passed, instead of starting it.
	Expiry = true
	// JoinFence rejects writes while nodes join an empty cluster, because such a join reassigns partitions without
	// moving data.
	JoinFence = true
	// Sessions makes a session's reads include every version that the session has already seen.
	Sessions = true
	// SessionStamps gives a session's last-writer-wins write a timestamp above every version of the key that the
	// session has seen.
	SessionStamps = true
)

// These rules govern causal writes.
const (
	// FreshActors gives a node a new version vector actor ID at each start and after data loss, so that no two
	// writes get the same ID (I6).
	FreshActors = true
	// CausalActors uses different actor IDs for causal and last-writer-wins writes.
	CausalActors = true
	// KeyLocks serializes the causal writes to a key at their coordinator.
	KeyLocks = true
	// SyncFirst sends a causal write to other owners only if the coordinator has synced it locally.
	SyncFirst = true
	// KeepUnseen makes a causal write keep the siblings that the writing client has not read.
	KeepUnseen = true
	// SiblingLimit enforces the limits on a key's siblings.
	SiblingLimit = true
	// NextOwner forwards a causal write to the next owner if one refuses to coordinate it.
	NextOwner = true
	// Probe sends health probes, so that calls are not forwarded to an owner that hangs.
	Probe = true
)

// These rules govern clocks and timestamps.
const (
	// FutureStamps rejects timestamps that are too far in the future.
	FutureStamps = true
	// Ceiling restarts the clock above its saved upper bound, so that timestamps never go back across a restart.
	Ceiling = true
	// HandOver makes a node whose clock is wrong forward its calls to another member.
	HandOver = true
	// SharedTime derives timestamps from the time that most members agree on, rather than from the local clock.
	SharedTime = true
	// ComparedClock makes a node compare its clock with the other members before it timestamps a data loss or repair
	// request.
	ComparedClock = true
)

// These rules govern hinted handoff and anti-entropy (I3).
const (
	// Hints keeps a hint for each owner that has missed a write.
	Hints = true
	// HintJoin merges a new hint with the existing hint for the same key and owner, instead of overwriting it.
	HintJoin = true
	// HintLoad reloads the stored hints when a node restarts.
	HintLoad = true
	// HintStamps keeps a delivered hint if it was updated during the delivery.
	HintStamps = true
	// HintAck keeps hints whose delivery was not acknowledged.
	HintAck = true
	// HintYield marks partitions for repair instead of storing hints while the write-ahead log is busy.
	HintYield = true
	// CountedRoom refuses a sloppy-quorum hint that cannot be stored, instead of only marking its partition for repair.
	CountedRoom = true
	// ClosedHints keeps tombstone GC from advancing past any undelivered sloppy-quorum hint, and rejects new hints
	// that GC may already have passed (I1).
	ClosedHints = true
	// Exchange enables background anti-entropy between owners.
	Exchange = true
	// NeedCut keeps a partition marked for repair until anti-entropy has compared records as recent as the missed
	// writes.
	NeedCut = true
	// Yield slows down hint delivery and anti-entropy while client writes are slow.
	Yield = true
	// Sums lets owners with equal partition checksums skip comparing their records.
	Sums = true
	// UnknownSums distrusts partition checksums after a restart, data loss or new epoch, until tombstone GC has
	// reconciled the owners' records (I5).
	UnknownSums = true
)

// These rules govern the purging of tombstones (I5). A horizon is the timestamp up to which all owners have every
// write, and a round is one attempt to advance it.
const (
	// Rounds runs the background protocol in which owners agree on which tombstones may be purged.
	Rounds = true
	// AllOwners makes a tombstone GC round fail unless every owner takes part.
	AllOwners = true
	// Merge makes the owners fetch each other's records before they advance the tombstone GC horizon.
	Merge = true
	// Purge lets compactions purge only the tombstones that all owners are known to have.
	Purge = true
	// ClosedStamp makes an owner keep its promise to reject new writes at or below a given timestamp.
	ClosedStamp = true
	// Late makes a coordinator reject a causal write if, while it prepared the write, the timestamp became too old
	// to accept or tombstone GC advanced.
	Late = true
	// ForgottenBase keeps a CRDT mutation from resurrecting values that it has read, but that this owner has deleted
	// and purged.
	ForgottenBase = true
	// ShortRounds limits a tombstone GC round to as many partitions as can finish in time. It also keeps waiting
	// for a slow owner that makes progress.
	ShortRounds = true
	// SameHorizon makes a node that lost unsynced writes keep only the tombstone GC horizons that the other owners
	// have too.
	SameHorizon = true
)

// These rules govern recovery from data loss (I1, I4, I5, I8).
const (
	// Incomplete keeps an owner's lost ranges marked as incomplete until it has recovered them.
	Incomplete = true
	// HealQuorum completes a recovery only after anti-entropy with enough other owners.
	HealQuorum = true
	// HealCloses makes the other owners stop accepting old timestamps for a partition before a node recovers it from
	// them.
	HealCloses = true
	// HealDrop makes a recovering owner drop the values that the other owners have deleted and purged.
	HealDrop = true
	// FillHighest rebuilds a partition mainly from the owner whose tombstone GC has advanced furthest.
	FillHighest = true
	// OldCopy detects a stale data directory, such as a restored disk snapshot.
	OldCopy = true
	// Replacement marks all partitions as incomplete on a node that replaces a lost one.
	Replacement = true
	// RefuseWrites makes a replacement node reject writes to a partition until it has recovered that partition.
	RefuseWrites = true
	// OneReplacement keeps replacement nodes that are still recovering from forming a majority of a partition's owners.
	OneReplacement = true
	// DoubtUnsynced marks a node as incomplete after a crash that may have lost acknowledged but unsynced writes.
	DoubtUnsynced = true
)

// These rules govern moves, during which a partition has both old and new owners (I1, I4, I7).
const (
	// JointWrites makes a write to a moving partition meet its consistency level among the new owners too.
	JointWrites = true
	// JointReads makes a read of a moving partition meet its consistency level among the new owners too.
	JointReads = true
	// JointWriteBack makes read repair in a moving partition reach enough of the new owners too.
	JointWriteBack = true
	// OldOwners makes a read of a moving partition meet its consistency level among the old owners.
	OldOwners = true
	// MoveFence rejects requests from an epoch before the last change of the partition's owners.
	MoveFence = true
	// PullAll makes a new owner stream a partition from all old owners rather than just one.
	PullAll = true
	// PullDeletes includes tombstones in the data streamed to a new owner.
	PullDeletes = true
	// PullAgain makes a new owner store streamed data again if it lost that data during the move.
	PullAgain = true
	// PullStayers makes the remaining owners stream a partition too when its number of owners shrinks.
	PullStayers = true
	// AwaitPulls ends a move only after all receiving owners report that streaming is complete.
	AwaitPulls = true
	// PullForgets makes a new owner that streams a partition a second time delete the local values that the old
	// owners have deleted and purged since the first time (I5).
	PullForgets = true
	// DropFirst drops data left over from an earlier ownership before a node gains the partition again.
	DropFirst = true
	// MovePause suspends tombstone GC rounds for moving partitions (I5).
	MovePause = true
	// CausalOwners lets only the old owners of a moving partition coordinate causal writes.
	CausalOwners = true
	// Readdress redirects sloppy-quorum hints to a key's new owners after a move.
	Readdress = true
)

// These rules govern Paxos promises and votes (I11). A range promise is one ballot that counts as promised for a
// range of keys, in place of per-key promises that an owner no longer knows.
const (
	// StrictBallots keeps an owner from promising the same ballot twice.
	StrictBallots = true
	// Votes makes an owner withhold its vote from a write below a ballot that it has promised.
	Votes = true
	// CausalVotes ignores an owner's acknowledgement of a causal write while a Paxos ballot for the key is
	// unfinished at that owner. The ballot may not have seen the write.
	CausalVotes = true
	// Lapsed makes Paxos calls distrust an owner's answer if that owner has promised a ballot that did not finish
	// within its lease.
	Lapsed = true
	// ShownHorizon treats two "not found" answers as different if tombstone GC advanced between them, because a
	// delete may have been purged in that time.
	ShownHorizon = true
	// ExactNewer makes an owner look up the key before it rejects a write as superseded. A table's maximum version
	// is not enough, because it may belong to another key.
	ExactNewer = true
	// MissedBallots makes an owner reject the read repair of a causal record that was written without knowledge of
	// a Paxos ballot for its key.
	MissedBallots = true
	// MissedRecords keeps the tombstone GC horizon below any record that an unfinished Paxos ballot has not seen.
	MissedRecords = true
	// VitalBallots lets a node with a full disk accept Paxos proposals that delete a key or keep its current value.
	VitalBallots = true
	// StartBlanket makes a starting node promise one Paxos ballot for all keys, to replace the per-key promises
	// that the restart has erased.
	StartBlanket = true
	// HealBlanket makes a node promise one Paxos ballot for all keys that it has recovered after data loss, to
	// replace per-key promises that may have been lost.
	HealBlanket = true
	// MoveBlanket makes a new owner promise one Paxos ballot for all keys of a streamed partition, to replace the
	// old owners' per-key promises.
	MoveBlanket = true
	// DeleteBlanket makes a causal delete respect a Paxos promise for a whole key range, even if Paxos has never
	// been used on the deleted key.
	DeleteBlanket = true
)

// These rules keep reads consistent with Paxos ballots (I11).
const (
	// Firm makes a strong read count only the answers that no unfinished Paxos ballot can undo.
	Firm = true
	// SlowRead keeps a strong read from trusting answers so old that an owner may have lost the record and recovered
	// since.
	SlowRead = true
	// ContestedReads keeps a majority read from relying on a write that a concurrent Paxos ballot has not seen, and
	// so may undo.
	ContestedReads = true
	// ReadOnce keeps a majority read from returning a last-writer-wins write that may still be retried with a new
	// timestamp.
	ReadOnce = true
	// ReadBlankets extends ContestedReads to Paxos ballots that an owner remembers only as a promise for a whole
	// key range.
	ReadBlankets = true
	// ReadExpiry makes a majority read that finds a just-expired value confirm the expiry with the owners, or
	// delete the value. Otherwise a node with a slower clock could return the value again.
	ReadExpiry = true
	// LatePlain hides a last-writer-wins write that arrived too late for a Paxos write with a higher ballot to see
	// it. If the Paxos write created a causal record, the late write would otherwise appear as a sibling.
	LatePlain = true
)

// These rules govern no-op proposals, which propose the current value again under a new ballot (I11).
const (
	// Seal makes a strong call return only a value that Paxos has chosen. If that is uncertain, the call first
	// proposes the value again.
	Seal = true
	// SealVersion keeps a value's version unchanged when Paxos proposes the value again.
	SealVersion = true
	// SeenSeals makes a causal write that replaces a value also replace the copies that Paxos made by proposing
	// that value again.
	SeenSeals = true
	// MissedSeals drops the copy that Paxos made by proposing a value again, if a concurrent causal write has
	// replaced the original.
	MissedSeals = true
	// SealExpiry makes a no-op proposal delete a value that has expired.
	SealExpiry = true
	// LowSeals makes a no-op proposal use the lowest possible ballot.
	LowSeals = true
	// SealSiblings gives every sibling a timestamp above all earlier ballots when Paxos proposes the siblings
	// again.
	SealSiblings = true
)

// These rules govern strong writes and their retries (I11).
const (
	// Receipts resolves a Paxos write of unknown outcome by looking for its ballot in the list of applied writes
	// (receipts) in the key's record.
	Receipts = true
	// Since tracks how far back a record's list of applied Paxos writes reaches. Otherwise a write that was trimmed
	// from the list would seem never to have been applied.
	Since = true
	// Bases makes owners remember which last-writer-wins values a Paxos write has read and modified.
	Bases = true
	// PlainOnce keeps a last-writer-wins write at a majority level from being retried after a Paxos write has read
	// and modified its value. The write would otherwise take effect twice.
	PlainOnce = true
	// AgreedTime makes a strong write evaluate expiry by the time that most members' clocks show.
	AgreedTime = true
	// Beside keeps causal writes as siblings of the Paxos proposal that replaces them, until that proposal is
	// chosen. Otherwise their values could be lost if the proposal fails.
	Beside = true
	// SharedPhases lets a Paxos phase for a batch of calls continue as long as any of those calls is still waiting.
	SharedPhases = true
	// LastRun calls an Update's function again only when its earlier write can no longer take effect.
	LastRun = true
	// Renewal gives a CRDT mutation a new write ID if it took effect only because a later Paxos ballot adopted it.
	Renewal = true
	// SentExpiry postpones a write to the next Paxos ballot if the current ballot deletes an expired value.
	// Otherwise the write would get the version that other callers were given for that delete.
	SentExpiry = true
)

// These rules govern watches.
const (
	// WatchQuorum makes a watch consider itself up to date only when a quorum of owners confirms it.
	WatchQuorum = true
	// WatchListed makes a watch list an owner's keys after subscribing to its changes. Only then does that owner
	// count towards the watch's quorum.
	WatchListed = true
	// WatchOpen keeps a watch from advancing past a reported change whose key it has not read yet.
	WatchOpen = true
	// WatchCover makes a watch reread a changed key until the result includes all reported versions.
	WatchCover = true
	// WatchMissing makes a watch reread a known key that is missing from an owner's listing.
	WatchMissing = true
	// WatchRelist makes a watch list an owner's keys again after reconnecting to that owner.
	WatchRelist = true
	// WatchEpoch cancels a watch's subscriptions at the owners when the owners of any partition change.
	WatchEpoch = true
	// WatchResend makes an owner resend change reports until the watching node confirms them.
	WatchResend = true
	// WatchStart makes a new watcher wait until the watch is confirmed to be up to date as of the watcher's start.
	WatchStart = true
	// WatchRenewal makes a watch reread a value before reporting its expiry, because the TTL may have been renewed.
	WatchRenewal = true
	// WatchLog makes a watcher compare all keys if it has fallen behind the retained log of changes.
	WatchLog = true
)

// Switch returns nil, because rules cannot be disabled without the build tag "invariants".
func Switch(string) *bool { return nil }
