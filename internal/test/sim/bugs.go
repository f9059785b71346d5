package sim

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
)

// maxSeeds is how many seeds may pass before a seeded bug is found.
const maxSeeds = 200

// A Bug is a defence switched off, or a setting that promises less.
type Bug struct {
	Name string
	Find Scenario
	// Off are the defences that are off, but for those that back up the first: these
	// are off as well when nothing may be found.
	Off     string
	Backups []string
	Set     func(*kvstore.Options)
	Rule    string // is broken
	Seed    uint64 // by this seed, that is known
	// Check is the rule of a check under the tag "invariants" that has to fail too, if any.
	Check string
}

// Find requires that with one defence switched off, the scenarios that are survived with
// all of them break the promise that the defence is for, and the checkers notice.
//
// Each bug is looked for with the seed that was known to find it when it was written
// down, then with the others; under KVSTORE_TORTURE=1 with the seeds from 1 on, and
// the number that it takes is printed.
func Find(t *testing.T, bugs []Bug) {
	effort.Long(t)
	torture := effort.Torture()
	var table []string
	for _, b := range bugs {
		t.Run(b.Name, func(t *testing.T) {
			for _, backup := range b.Backups {
				Off(t, backup)
			}
			for i := range maxSeeds + 1 {
				seed := uint64(i)
				switch {
				case i == 0 && torture:
					continue
				case i == 0: // a change elsewhere makes other traces of the seeds
					seed = b.Seed
				}
				found, checkFailed := b.runWithBug(t, seed)
				if v := slices.IndexFunc(found, func(v check.Violation) bool { return v.Rule == b.Rule }); v >= 0 {
					t.Logf("seed %d: %v", seed, found[v])
					require.True(t, b.Check == "" || checkFailed, "no check of %s has failed", b.Check)
					require.Empty(t, b.Find(t, seed, nil), "without the bug")
					table = append(table, fmt.Sprintf("%-52s %s  seed %d", b.Name, b.Rule, seed))
					return
				}
			}
			t.Errorf("%s holds for %d seeds", b.Rule, maxSeeds)
		})
	}
	t.Logf("%d seeded bugs, what they break, and the seed that shows it:\n%s", len(table), strings.Join(table, "\n"))
}

// runWithBug runs the bug's scenario while the defence is off.
func (b *Bug) runWithBug(t *testing.T, seed uint64) (found []check.Violation, checkFailed bool) {
	var failed atomic.Bool
	if b.Check != "" {
		defer invariants.KeepShadow()()
		defer invariants.Observe(func(v invariants.Violation) {
			if v.Rule == b.Check {
				failed.Store(true)
			}
		})()
	}
	if b.Off != "" {
		NeedSwitches(t)
		defer defences.Off(b.Off)()
	}
	found = b.Find(t, seed, b.Set)
	return found, failed.Load()
}

// switchOff is the flag -without.
func switchOff(rule string) error {
	if defences.Switch(rule) == nil {
		return errors.New("rules can be switched off only with -tags=invariants")
	}
	defences.Off(rule)
	return nil
}

// Off switches a rule of the product off until the test ends. In a build in which rules are
// constants the test is left out.
func Off(t testing.TB, rule string) {
	NeedSwitches(t)
	t.Cleanup(defences.Off(rule))
}

// NeedSwitches leaves a test out that switches rules of the product off, where that cannot be.
func NeedSwitches(t testing.TB) {
	if defences.Switch("Hints") == nil {
		t.Skip("go test -tags=invariants runs it: a rule is switched off")
	}
}
