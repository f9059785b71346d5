//go:build system || invariants

package integration_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
)

// TestSimBallotDefences: with one rule switched off, a trap notices. The rules that only
// races show are in internal/test/simulation.
func TestSimBallotDefences(t *testing.T) {
	if defences.Switch("Seal") == nil {
		t.Skip("go test -tags=invariants runs it: a rule is switched off")
	}
	for _, bug := range []struct {
		rule string
		find func(*testing.T) error
	}{
		{"Firm", traps["a promise before a restart"].run},
		{"SealExpiry", traps["a value expires during a seal"].run},
		{"SealSiblings", traps["a lost ballot meets a seal of siblings"].run},
		{"SeenSeals", traps["a lost ballot meets a seal of siblings"].run},
		{"MissedSeals", traps["a low delete misses a seal"].run},
		{"MissedBallots", traps["a delete is read beside a promise"].run},
		{"CausalVotes", traps["a causal delete under a seal"].run},
		{"StartBlanket", traps["a promise before a crash"].run},
		{"HealBlanket", traps["a promise on a lost disk"].run},
		{"MoveBlanket", traps["a promise of owners that leave"].run},
		{"LowSeals", traps["a strong read beside a lone write"].run},
		{"Lapsed", traps["a failed write between strong reads"].run},
		{"AgreedTime", traps["one clock steps"].run},
		{"ReadOnce", traps["a put is overwritten under a read"].run},
		{"ReadBlankets", forgottenBallot(failedUpdate)},
		{"ReadBlankets", forgottenBallot(failedPut)},
		{"ReadBlankets", forgottenBallot(failedDelete)},
		{"ReadBlankets", forgottenBallot(failedCausalDelete)},
		{"ReadBlankets", traps["a heal leaves out a ballot"].run},
		{"MissedRecords", traps["a horizon passes a missed write"].run},
		{"MissedRecords", traps["a horizon passes one after a crash"].run},
		{"LatePlain", traps["a put is too late for a counter"].run},
		{"LatePlain", traps["puts beside a busy counter"].run},
		{"SentExpiry", traps["a refusal beside a write"].run},
		{"ReadExpiry", traps["a value has expired by some clocks"].run},
		{"SlowRead", slowReadAcrossAHeal},
		{"VitalBallots", traps["a full disk"].run},
	} {
		t.Run(bug.rule, func(t *testing.T) {
			defer defences.Off(bug.rule)()
			err := bug.find(t)
			require.Error(t, err)
			t.Log(err)
		})
	}
}

// TestSimStagedDefences is the same for the rules that have a test of their own.
func TestSimStagedDefences(t *testing.T) {
	sim.SkipUnlessRulesCanBeDisabled(t)
	for _, staged := range []struct{ rule, test string }{
		{"ExactNewer", "TestSimOtherKeysOvertakeNoWrite"},
		{"Beside", "TestSimLosingBallotKeepsLowWrites"},
		{"OwnVersion", "TestSimPutVersionCoversNoUnseenValue"},
		{"LateCausal", "TestSimLateCausalPutStaysOnceRead"},
		{"ClockSteps", "TestSimOnlyDoubtfulValuesWaitForTheClocks"},
		{"SiblingExpiry", "TestSimSiblingThatABallotLeftOutStaysExpired"},
		{"StaysExpired", "TestSimExpiryOutlastsRestartsAndAStepBack"},
		{"ExpiryLead", "TestSimLastClockToStepBackEndsNoNewValue"},
		{"PlainOnce", "TestSimPlainDeleteReleasesOnce"},
		{"Renewal", "TestSimChangeOutlastsALostBallot"},
		{"SharedPhases", "TestSimBusyKeyRecoversFromAPause"},
	} {
		t.Run(staged.rule, func(t *testing.T) { launch.RequireTestFailsWithoutRule(t, staged.rule, staged.test) })
	}
}
