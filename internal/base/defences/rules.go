//go:build !invariants

package defences

const (
	// Reads: what a quorum read joined is written back, before it returns, unless the
	// digests say that all have it, and beyond the quorum without being waited for
	// (ReadRepair); one more owner is asked when the first are slow, and slow ones are
	// asked last (SlowLast); a read that took long to write back looks again (I4).
	WriteBack, WaitBack, ReadRepair, Digests = true, true, true, true
	SpareReads, SlowLast, LookAgain          = true, true, true
	// Disputed: a value that an owner lacks behind its horizon is not returned on the word of a
	// minority (I5).
	Disputed = true
	// Writes: one that an owner calls superseded is stamped again; a failed one says
	// that it may have been stored.
	Restamp, Outcomes = true, true
	// Causal writes: each start has actors of its own (I6), other ones for plain
	// writes; those to a key take turns, are synced before they are sent, keep what
	// their author has not seen, and go to the next owner when one refuses, or hangs (Probe).
	FreshActors, CausalActors, KeyLocks, SyncFirst = true, true, true, true
	KeepUnseen, SiblingLimit, NextOwner, Probe     = true, true, true, true
	// Sessions: reads cover what was seen, plain writes are stamped above it.
	Sessions, SessionStamps = true, true
	// Stamps: those too far ahead are refused, and none runs back over a restart. HandOver:
	// a member whose clock is right coordinates the calls of one whose clock is not.
	// SharedTime: they follow the time of most members, whatever the own clock does.
	FutureStamps, Ceiling, HandOver, SharedTime = true, true, true, true
	// TTL is judged by reads.
	TTL = true
	// Batches: each key has an answer of its own.
	BatchStatus = true
	// JoinFence: no data is taken while an epoch is agreed that presumes there is none.
	JoinFence = true
	// Hints for owners that missed a write (I3): joined with those there are, kept
	// over a restart, until the owner has just this.
	Hints, HintJoin, HintLoad, HintStamps = true, true, true, true
	HintAck                               = true
	// HintYield: and replaced by marks while the log is behind.
	HintYield = true
	// Hints that count: refused without room for them; no horizon is above the closed timestamp of
	// any member's hints (I1).
	CountedRoom, ClosedHints = true, true
	// Exchange between owners (I3). NeedCut: a need waits until a comparison covers what
	// it was noted for.
	Exchange, NeedCut = true, true
	// Expiry: what waits for its turn is not begun when nobody waits for it any more.
	Expiry = true
	// Yield: hints and exchanges go slower while clients' writes are slow.
	Yield = true
	// Rounds, so that tombstones go: with all owners, who merge before they record a
	// horizon. Purge: not before that. ClosedStamp: what comes late is refused; Late: also by
	// the coordinator of a causal write. ForgottenBase: a change is made of what was read
	// without what this owner has forgotten (I5).
	Rounds, AllOwners, Merge, Purge  = true, true, true, true
	ClosedStamp, Late, ForgottenBase = true, true, true
	// ShortRounds: a round takes as many partitions as end in time, and waits for a merge that advances.
	ShortRounds = true
	// Sums: owners whose sums are equal do not read their records to compare them. UnknownSums: after a
	// start, a loss or a new epoch they prove nothing until a round has merged (I5).
	Sums, UnknownSums = true, true
	// SameHorizon: a node that lost unsynced writes keeps only those horizons that the others have too (I5).
	SameHorizon = true
	// FillHighest: the bulk of a fill comes from the source with the highest horizon (I5).
	FillHighest = true
	// Incomplete: what this node lost is refused until it has exchanged with enough
	// others (HealQuorum), which closed the partition first (HealCloses), and has dropped what they
	// have forgotten (HealDrop); and an older copy of the directory is found out (I1, I4,
	// I5, I8).
	Incomplete, HealQuorum, HealCloses, HealDrop = true, true, true, true
	OldCopy                                      = true
	// Replacement: a directory that replaces a lost one starts incomplete. RefuseWrites: it
	// takes no writes until it has healed. OneReplacement: such directories are never a
	// majority of a partition's owners (I1, I4).
	Replacement, RefuseWrites, OneReplacement = true, true, true
	// ComparedClock: no loss or need is dated before the clocks are compared.
	ComparedClock = true
	// DoubtUnsynced: a node that crashed with acknowledged, unsynced writes is incomplete (I4).
	DoubtUnsynced = true

	// Moves (I1, I4, I7): while a partition moves, writes, reads and write-backs need their level
	// among the new owners too, and reads among the old ones (OldOwners). MoveFence: requests of
	// before the move, or of before its end, are refused.
	JointWrites, JointReads, JointWriteBack, OldOwners = true, true, true, true
	MoveFence                                          = true
	// A new owner pulls from all old ones (PullAll), deletes too, and again what it lost meanwhile
	// (PullAgain); where there will be fewer owners, all of them pull (PullStayers). The move ends
	// when they have said that they are done (AwaitPulls).
	PullAll, PullDeletes, PullAgain, PullStayers = true, true, true, true
	AwaitPulls                                   = true
	// PullForgets: a new owner that pulls again drops what the old ones have purged meanwhile (I5).
	PullForgets = true
	// DropFirst: what is left of an earlier ownership is dropped before a partition is gained
	// again. MovePause: no round runs for a moving partition (I5). CausalOwners: only old owners
	// coordinate causal writes. Readdress: counted hints follow their keys.
	DropFirst, MovePause, CausalOwners, Readdress = true, true, true, true

	// Ballots (I11): none is promised twice (StrictBallots); a write below a promise gets no vote,
	// nor a causal one beside an open promise; reads need firm answers, and look again if they took
	// long (SlowRead).
	StrictBallots, Votes, CausalVotes, Firm, SlowRead = true, true, true, true, true
	// A call answers only from what is chosen (Seal). A seal keeps the version, goes with it under a
	// causal write (SeenSeals), and deletes what has expired (SealExpiry).
	Seal, SealVersion, SeenSeals, SealExpiry = true, true, true, true
	// A seal also goes under a causal write that has not met it.
	MissedSeals = true
	// An owner objects to the write-back of a causal record that has missed a ballot.
	MissedBallots = true
	// A seal takes the lowest ballot that it can (LowSeals). A promise is no longer firm for a strong call
	// once its lease is over (Lapsed). Owners remember the plain writes that strong ones began with (Bases).
	// A write judges expiry by the time that most clocks show (AgreedTime).
	LowSeals, Lapsed, Bases, AgreedTime = true, true, true, true
	// A seal brings all siblings above the lower ballots (SealSiblings). An answer without a record is
	// another one under another horizon (ShownHorizon). A read at a majority does not rest on a write
	// that a ballot has not seen (ContestedReads).
	SealSiblings, ShownHorizon, ContestedReads = true, true, true
	// A read at a majority shows no plain write that its call may stamp again.
	ReadOnce = true
	// A read that finds nothing is made again if a round may have ended between its answers
	// (SpannedRound). A causal delete heeds a blanket promise, even if its key has never met a ballot (DeleteBlanket).
	SpannedRound, DeleteBlanket = true, true
	// A write in doubt is looked for in the receipts, as far as they reach (Since), and a plain one
	// that a strong write was built on is not made again (PlainOnce).
	Receipts, Since, PlainOnce = true, true, true
	// A ballot replaces a causal write only once it is chosen (Beside). An owner objects only for a dot
	// of the very key (ExactNewer). A batch waits for as long as any of its calls does (SharedPhases).
	Beside, ExactNewer, SharedPhases = true, true, true
	// LastRun: the function of an Update runs again only when its earlier write is lost for good.
	LastRun = true
	// Renewal: a change that a later ballot has brought into effect gets a new dot.
	Renewal = true
	// SentExpiry: no call writes in a batch whose calls were shown the delete of an expired value.
	SentExpiry = true
	// LatePlain: nobody sees a plain write that has come too late for the causal record of a ballot.
	LatePlain = true
	// ReadBlankets: a read at a majority does not rest on a record that a forgotten ballot may have missed.
	ReadBlankets = true
	// MissedRecords: no horizon passes a record that an open ballot has missed.
	MissedRecords = true
	// ReadExpiry: a read at a majority deletes a value that has just expired.
	ReadExpiry = true
	// A full volume takes seals and strong deletes.
	VitalBallots = true
	// Blanket promises stand for promises that a start, a heal or a move cannot know.
	StartBlanket, HealBlanket, MoveBlanket = true, true, true

	// Watches: a proof needs a quorum of owners, each listed since it began to report (WatchListed).
	// It waits for the keys that are open, as each is until a read covers its reports.
	WatchQuorum, WatchListed, WatchOpen, WatchCover = true, true, true, true
	// A key that a listing lacks is read. Owners are listed again on a new link, drop links with the
	// epoch, and send reports again until they are confirmed.
	WatchMissing, WatchRelist, WatchEpoch, WatchResend = true, true, true, true
	// A new watcher waits for a proof of its start, a read decides whether a value has expired, and
	// a watcher that has fallen off the log compares all keys.
	WatchStart, WatchRenewal, WatchLog = true, true, true
)

// Switch gives nil: in this build no rule can be switched off.
func Switch(string) *bool { return nil }
