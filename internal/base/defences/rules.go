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
	// Digests keeps a read from returning while an owner's digest may stand for a value that the read has not fetched.
	Digests = true
	// SpareReads makes a read or scan ask another owner when the first ones are slow (a hedged read).
	SpareReads = true
	// SlowLast makes the coordinator ask slow or unresponsive owners last.
	SlowLast = true
	// LookAgain repeats a read whose read repair took so long that an owner may have lost the record and recovered
	// since.
	LookAgain = true
	// Disputed keeps a read from trusting a minority for a value that another owner may have deleted and purged (I5).
	Disputed = true
	// SpannedRound repeats a read that found nothing if a horizon may have advanced between the owners' answers.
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
	// JoinFence rejects writes while the cluster agrees on an epoch that assumes that there is no data yet.
	JoinFence = true
	// Sessions makes a session's reads include every version that the session has already seen.
	Sessions = true
	// SessionStamps gives a session's plain write a timestamp above every version of the key that the session has seen.
	SessionStamps = true
)

// These rules govern causal writes.
const (
	// FreshActors gives a node a new actor ID for causal writes at each start and after data loss, so that no dot is
	// reused (I6).
	FreshActors = true
	// CausalActors uses different actor IDs for causal and plain writes.
	CausalActors = true
	// KeyLocks serializes the causal writes to a key at their coordinator.
	KeyLocks = true
	// SyncFirst sends a causal write to other owners only if the coordinator has synced it locally.
	SyncFirst = true
	// KeepUnseen makes a causal write keep the siblings that its author has not seen.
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
	// ClosedHints keeps horizons at or below every member's closed timestamp for sloppy-quorum hints, and rejects older
	// hints (I1).
	ClosedHints = true
	// Exchange enables background anti-entropy between owners.
	Exchange = true
	// NeedCut keeps a repair request pending until anti-entropy has covered the timestamps of the missed writes.
	NeedCut = true
	// Yield slows down hint delivery and anti-entropy while client writes are slow.
	Yield = true
	// Sums lets owners with equal partition checksums skip comparing their records.
	Sums = true
	// UnknownSums distrusts partition checksums after a restart, data loss or new epoch, until a horizon round has
	// merged the owners' records (I5).
	UnknownSums = true
)

// These rules govern the purging of tombstones (I5). A horizon is the timestamp up to which all owners have every
// write, and a round is one attempt to advance it.
const (
	// Rounds runs the background rounds that advance horizons, so that tombstones can be purged.
	Rounds = true
	// AllOwners makes a horizon round fail unless every owner takes part.
	AllOwners = true
	// Merge makes the owners merge their records before they record a new horizon.
	Merge = true
	// Purge lets compactions purge only the tombstones at or below the horizon.
	Purge = true
	// ClosedStamp makes an owner reject new writes at or below its closed timestamp.
	ClosedStamp = true
	// Late makes a coordinator reject its own causal write if the closed timestamp has passed it or the horizon has
	// moved.
	Late = true
	// ForgottenBase removes values that this owner has since purged from the record that a CRDT mutation starts from.
	ForgottenBase = true
	// ShortRounds limits a horizon round to as many partitions as can finish in time, and keeps waiting for a merge
	// that makes progress.
	ShortRounds = true
	// SameHorizon makes a node that lost unsynced writes keep only the horizons that the other owners have too.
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
	// FillHighest rebuilds a partition mainly from the owner with the highest horizon.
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
	// PullForgets makes a new owner that streams a partition again drop what the old owners have purged meanwhile (I5).
	PullForgets = true
	// DropFirst drops data left over from an earlier ownership before a node gains the partition again.
	DropFirst = true
	// MovePause suspends horizon rounds for moving partitions (I5).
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
	// CausalVotes does not count an owner's acknowledgement of a causal write while that owner has an open promise for
	// the key.
	CausalVotes = true
	// Lapsed makes strong calls treat an owner's answer as contested once the lease of its open promise has expired.
	Lapsed = true
	// ShownHorizon treats two "not found" answers as different if the horizon changed, because a delete may have been
	// purged in between.
	ShownHorizon = true
	// ExactNewer makes an owner reject a write only for a newer record of the same key, not for a table's upper bound
	// on versions.
	ExactNewer = true
	// MissedBallots makes an owner reject the read repair of a causal record that has missed a ballot.
	MissedBallots = true
	// MissedRecords keeps the horizon from passing a record that an open ballot has not seen.
	MissedRecords = true
	// VitalBallots lets a full volume accept no-op proposals and strong deletes.
	VitalBallots = true
	// StartBlanket makes a range promise at startup, to cover the promises that the restart has erased.
	StartBlanket = true
	// HealBlanket makes a range promise after recovery from data loss, to cover promises that may have been lost.
	HealBlanket = true
	// MoveBlanket makes a range promise after streaming a partition, to cover the old owners' promises.
	MoveBlanket = true
	// DeleteBlanket makes a causal delete respect a range promise even if Paxos has never been used on its key.
	DeleteBlanket = true
)

// These rules keep reads consistent with Paxos ballots (I11).
const (
	// Firm makes a strong read count only the answers that no open ballot can undo.
	Firm = true
	// SlowRead keeps a strong read from trusting answers so old that an owner may have lost the record and recovered
	// since.
	SlowRead = true
	// ContestedReads keeps a majority read from relying on a write that a ballot has not seen.
	ContestedReads = true
	// ReadOnce keeps a majority read from returning a plain write that may still be retried with a new timestamp.
	ReadOnce = true
	// ReadBlankets keeps a majority read from relying on a record that a ballot behind a range promise may have missed.
	ReadBlankets = true
	// ReadExpiry makes a majority read have a recent expiry confirmed, or delete the value.
	ReadExpiry = true
	// LatePlain hides a plain write that arrived too late to be seen by a higher ballot that wrote a causal record.
	LatePlain = true
)

// These rules govern no-op proposals, which propose the current value again under a new ballot (I11).
const (
	// Seal makes a strong call answer only from a chosen record, and send a no-op proposal first if necessary.
	Seal = true
	// SealVersion makes a no-op proposal keep the value's version.
	SealVersion = true
	// SeenSeals makes a causal write also replace the re-proposed copies of the values that its author has seen.
	SeenSeals = true
	// MissedSeals drops a re-proposed value if an owner has a causal write that replaced the original without seeing
	// the copy.
	MissedSeals = true
	// SealExpiry makes a no-op proposal delete a value that has expired.
	SealExpiry = true
	// LowSeals makes a no-op proposal use the lowest possible ballot.
	LowSeals = true
	// SealSiblings makes a no-op proposal give every sibling a dot above all lower ballots.
	SealSiblings = true
)

// These rules govern strong writes and their retries (I11).
const (
	// Receipts resolves a strong write of unknown outcome by looking for its receipt in the key's current record.
	Receipts = true
	// Since tracks how far back a record's receipts reach, so that a discarded receipt is not mistaken for a lost
	// write.
	Since = true
	// Bases makes owners remember the plain writes that strong writes were built on.
	Bases = true
	// PlainOnce orders majority writes with ballots, so that a plain write is not repeated after a strong write was
	// built on it.
	PlainOnce = true
	// AgreedTime makes a strong write evaluate expiry by the time that most members' clocks show.
	AgreedTime = true
	// Beside keeps causal writes as siblings of a proposal that includes them, until they are known to be chosen.
	Beside = true
	// SharedPhases lets a Paxos phase for a batch of calls continue as long as any of those calls is still waiting.
	SharedPhases = true
	// LastRun calls an Update's function again only when its earlier write can no longer take effect.
	LastRun = true
	// Renewal gives a mutation a new dot if it took effect only through a later ballot.
	Renewal = true
	// SentExpiry postpones a write if other calls in its batch were already shown the deletion of an expired value.
	SentExpiry = true
)

// These rules govern watches.
const (
	// WatchQuorum makes a watch consider itself up to date only when a quorum of owners confirms it.
	WatchQuorum = true
	// WatchListed counts an owner's confirmation only if the watch has listed that owner's keys since it began
	// reporting changes.
	WatchListed = true
	// WatchOpen keeps a watch from advancing past a reported change whose key it has not read yet.
	WatchOpen = true
	// WatchCover makes a watch reread a changed key until the result includes all reported versions.
	WatchCover = true
	// WatchMissing makes a watch reread a known key that is missing from an owner's listing.
	WatchMissing = true
	// WatchRelist makes a watch list an owner's keys again after reconnecting to that owner.
	WatchRelist = true
	// WatchEpoch drops a watch's links when an epoch changes the owners of any partition.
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
