//go:build invariants

package defences

// Each variable enables the safety rule of the same name, which rules.go documents.
var (
	ChecksumPlace  = true
	BlockChecksum  = true
	TableSync      = true
	TableDirSync   = true
	ManifestSync   = true
	ManifestSeal   = true
	GroupSync      = true
	GroupVisible   = true
	FailedSync     = true
	RewindLog      = true
	FlushUnsynced  = true
	KeepUndecided  = true
	ResumeDelay    = true
	SegmentSync    = true
	TornOrDamaged  = true
	LogEnd         = true
	RewriteTail    = true
	ReleaseLast    = true
	SealWaits      = true
	EndPlain       = true
	EndStrict      = true
	HoldFiles      = true
	Restamp        = true
	PurgeHorizon   = true
	PurgeInOrder   = true
	PurgeTables    = true
	PurgeMemtables = true
	PurgeStrays    = true
	KeepUnread     = true
	SharedToken    = true
	CopyCurrent    = true
	WriteThrough   = true
	FillGeneration = true
	FillHold       = true
	ForgetPurged   = true
)

var switches = map[string]*bool{
	"ChecksumPlace":  &ChecksumPlace,
	"BlockChecksum":  &BlockChecksum,
	"TableSync":      &TableSync,
	"TableDirSync":   &TableDirSync,
	"ManifestSync":   &ManifestSync,
	"ManifestSeal":   &ManifestSeal,
	"GroupSync":      &GroupSync,
	"GroupVisible":   &GroupVisible,
	"FailedSync":     &FailedSync,
	"RewindLog":      &RewindLog,
	"FlushUnsynced":  &FlushUnsynced,
	"KeepUndecided":  &KeepUndecided,
	"ResumeDelay":    &ResumeDelay,
	"SegmentSync":    &SegmentSync,
	"TornOrDamaged":  &TornOrDamaged,
	"LogEnd":         &LogEnd,
	"RewriteTail":    &RewriteTail,
	"ReleaseLast":    &ReleaseLast,
	"SealWaits":      &SealWaits,
	"EndPlain":       &EndPlain,
	"EndStrict":      &EndStrict,
	"HoldFiles":      &HoldFiles,
	"Restamp":        &Restamp,
	"PurgeHorizon":   &PurgeHorizon,
	"PurgeInOrder":   &PurgeInOrder,
	"PurgeTables":    &PurgeTables,
	"PurgeMemtables": &PurgeMemtables,
	"PurgeStrays":    &PurgeStrays,
	"KeepUnread":     &KeepUnread,
	"SharedToken":    &SharedToken,
	"CopyCurrent":    &CopyCurrent,
	"WriteThrough":   &WriteThrough,
	"FillGeneration": &FillGeneration,
	"FillHold":       &FillHold,
	"ForgetPurged":   &ForgetPurged,
}

// Switch returns the switch for the named rule, and panics if there is none.
// A test must set the switch before it opens any node or tree.
func Switch(ruleName string) *bool {
	rule := switches[ruleName]
	if rule == nil {
		panic("no rule " + ruleName)
	}
	return rule
}
