//go:build invariants

package defences

// The rules, as in rules.go.
var (
	WriteBack, WaitBack, ReadRepair, Digests               = true, true, true, true
	ShortRounds, FillHighest, SameHorizon                  = true, true, true
	Sums, UnknownSums                                      = true, true
	SpareReads, SlowLast, LookAgain, Restamp               = true, true, true, true
	Outcomes, FreshActors, CausalActors, KeyLocks          = true, true, true, true
	SyncFirst, KeepUnseen, SiblingLimit, NextOwner         = true, true, true, true
	Probe, Sessions, SessionStamps, FutureStamps           = true, true, true, true
	Ceiling, HandOver, SharedTime, TTL                     = true, true, true, true
	BatchStatus, JoinFence, Hints, HintJoin                = true, true, true, true
	HintLoad, HintStamps, HintAck, HintYield               = true, true, true, true
	CountedRoom, ClosedHints, Exchange, NeedCut            = true, true, true, true
	Expiry, Yield, Rounds, AllOwners                       = true, true, true, true
	Merge, Purge, ClosedStamp, Late                        = true, true, true, true
	ForgottenBase, Incomplete, HealQuorum, HealCloses      = true, true, true, true
	HealDrop, OldCopy, Replacement, RefuseWrites           = true, true, true, true
	OneReplacement, DoubtUnsynced, JointWrites, JointReads = true, true, true, true
	JointWriteBack, OldOwners, MoveFence, PullAll          = true, true, true, true
	PullDeletes, PullAgain, PullStayers, AwaitPulls        = true, true, true, true
	DropFirst, MovePause, CausalOwners, Readdress          = true, true, true, true
	Disputed, PullForgets                                  = true, true
	StrictBallots, Votes, Firm, Seal                       = true, true, true, true
	SealVersion, Receipts, Since, PlainOnce                = true, true, true, true
	SealExpiry, StartBlanket, HealBlanket, MoveBlanket     = true, true, true, true
	LowSeals, Lapsed, Bases, AgreedTime                    = true, true, true, true
	SpannedRound, DeleteBlanket                            = true, true
	SealSiblings, ShownHorizon, ContestedReads             = true, true, true
	VitalBallots, ReadOnce, Beside                         = true, true, true
	ExactNewer, SharedPhases, ComparedClock, LastRun       = true, true, true, true
	Renewal, MissedSeals, MissedBallots                    = true, true, true
	CausalVotes, SeenSeals, SlowRead                       = true, true, true
	SentExpiry, LatePlain, ReadExpiry                      = true, true, true
	ReadBlankets, MissedRecords                            = true, true
	WatchQuorum, WatchOpen, WatchCover, WatchListed        = true, true, true, true
	WatchMissing, WatchRelist, WatchEpoch, WatchResend     = true, true, true, true
	WatchStart, WatchRenewal, WatchLog                     = true, true, true
)

var switches = map[string]*bool{
	"WriteBack": &WriteBack, "WaitBack": &WaitBack, "ReadRepair": &ReadRepair, "Digests": &Digests,
	"ShortRounds": &ShortRounds, "FillHighest": &FillHighest, "SameHorizon": &SameHorizon,
	"Sums": &Sums, "UnknownSums": &UnknownSums,
	"SpareReads": &SpareReads, "SlowLast": &SlowLast, "LookAgain": &LookAgain, "Restamp": &Restamp,
	"Outcomes": &Outcomes, "FreshActors": &FreshActors, "CausalActors": &CausalActors, "KeyLocks": &KeyLocks,
	"SyncFirst": &SyncFirst, "KeepUnseen": &KeepUnseen, "SiblingLimit": &SiblingLimit, "NextOwner": &NextOwner,
	"Probe": &Probe, "Sessions": &Sessions, "SessionStamps": &SessionStamps, "FutureStamps": &FutureStamps,
	"Ceiling": &Ceiling, "HandOver": &HandOver, "SharedTime": &SharedTime, "TTL": &TTL,
	"BatchStatus": &BatchStatus, "JoinFence": &JoinFence, "Hints": &Hints, "HintJoin": &HintJoin,
	"HintLoad": &HintLoad, "HintStamps": &HintStamps, "HintAck": &HintAck, "HintYield": &HintYield,
	"CountedRoom": &CountedRoom, "ClosedHints": &ClosedHints, "Exchange": &Exchange, "NeedCut": &NeedCut,
	"Expiry": &Expiry, "Yield": &Yield, "Rounds": &Rounds, "AllOwners": &AllOwners,
	"Merge": &Merge, "Purge": &Purge, "ClosedStamp": &ClosedStamp, "Late": &Late,
	"ForgottenBase": &ForgottenBase, "Incomplete": &Incomplete, "HealQuorum": &HealQuorum, "HealCloses": &HealCloses,
	"HealDrop": &HealDrop, "OldCopy": &OldCopy, "Replacement": &Replacement, "RefuseWrites": &RefuseWrites,
	"OneReplacement": &OneReplacement, "DoubtUnsynced": &DoubtUnsynced, "JointWrites": &JointWrites, "JointReads": &JointReads,
	"JointWriteBack": &JointWriteBack, "OldOwners": &OldOwners, "MoveFence": &MoveFence, "PullAll": &PullAll,
	"PullDeletes": &PullDeletes, "PullAgain": &PullAgain, "PullStayers": &PullStayers, "AwaitPulls": &AwaitPulls,
	"DropFirst": &DropFirst, "MovePause": &MovePause, "CausalOwners": &CausalOwners, "Readdress": &Readdress,
	"Disputed": &Disputed, "PullForgets": &PullForgets,
	"StrictBallots": &StrictBallots, "Votes": &Votes, "Firm": &Firm, "Seal": &Seal,
	"SealVersion": &SealVersion, "Receipts": &Receipts, "Since": &Since, "PlainOnce": &PlainOnce,
	"SealExpiry": &SealExpiry, "StartBlanket": &StartBlanket, "HealBlanket": &HealBlanket, "MoveBlanket": &MoveBlanket,
	"LowSeals": &LowSeals, "Lapsed": &Lapsed, "Bases": &Bases, "AgreedTime": &AgreedTime,
	"SpannedRound": &SpannedRound, "DeleteBlanket": &DeleteBlanket,
	"SealSiblings": &SealSiblings, "ShownHorizon": &ShownHorizon, "ContestedReads": &ContestedReads, "VitalBallots": &VitalBallots,
	"ExactNewer": &ExactNewer, "SharedPhases": &SharedPhases, "ComparedClock": &ComparedClock, "LastRun": &LastRun, "Renewal": &Renewal,
	"CausalVotes": &CausalVotes, "SeenSeals": &SeenSeals, "SlowRead": &SlowRead, "ReadOnce": &ReadOnce, "Beside": &Beside, "MissedSeals": &MissedSeals,
	"MissedBallots": &MissedBallots, "MissedRecords": &MissedRecords, "ReadBlankets": &ReadBlankets,
	"SentExpiry": &SentExpiry, "LatePlain": &LatePlain, "ReadExpiry": &ReadExpiry,
	"WatchQuorum": &WatchQuorum, "WatchOpen": &WatchOpen, "WatchCover": &WatchCover, "WatchListed": &WatchListed,
	"WatchMissing": &WatchMissing, "WatchRelist": &WatchRelist, "WatchEpoch": &WatchEpoch, "WatchResend": &WatchResend,
	"WatchStart": &WatchStart, "WatchRenewal": &WatchRenewal, "WatchLog": &WatchLog,
}

// Switch gives the rule of that name, for a test to switch it off before any node or tree is opened.
// It panics if there is none.
func Switch(name string) *bool {
	rule := switches[name]
	if rule == nil {
		panic("no rule " + name)
	}
	return rule
}
