package main

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestIntendedDifferencesAreInTheUpgradeNotes(t *testing.T) {
	page, err := os.ReadFile("../../docs/upgrading.md")
	must(t, err)
	notes := strings.Join(strings.Fields(string(page)), " ")
	list, err := parseIntended(intendedText)
	must(t, err)
	for _, difference := range list {
		if !strings.Contains(notes, difference.reason) {
			t.Errorf("the upgrade notes lack %q", difference.reason)
		}
	}
}

func TestMalformedDifferencesAreRefused(t *testing.T) {
	for _, line := range []string{
		"0.7.0 | test: x", "0.7.0 | test: x | ", "last | test: x | why", "0.7.0 | ( | why",
		"0.7.0 | traffic: x | why", "0.7.0 | traffic: x | why | 2", "0.7.0 | traffic: x | why | Inf times + 0",
		"0.7.0 | traffic: x | why | 2 times + 1 MiB", "0.7.0 | test: x | why | 2 times + 0",
	} {
		if _, err := parseIntended(line); err == nil {
			t.Errorf("%q was accepted", line)
		}
	}
}

func TestDifferenceExcusesOnlyItsTitleInOlderReleases(t *testing.T) {
	list, err := parseIntended("0.9.0 | test: . TestA | why")
	must(t, err)
	for release, want := range map[string]int{"0.8.0": 1, "0.9.0": 1, "0.10.0": 2} {
		found := newFindings(t.Output(), list, release)
		found.addSimulated("test", 1, &difference{title: ". TestA"})
		found.addSimulated("test", 1, &difference{title: ". TestAB"})
		if got := found.summarize(); got != want {
			t.Errorf("from %s: %d regressions, want %d", release, got, want)
		}
	}
}

type figures = map[string]float64

// reporting returns a simulator that cycles through the given results.
func reporting(results ...figures) simulator {
	return func(_ context.Context, _ string, _ uint64, timing int, report any) error {
		*report.(*trafficReport) = trafficReport{Scenario: "s", Figures: results[timing%len(results)]}
		return nil
	}
}

func TestCompareTraffic(t *testing.T) {
	usual := figures{"messages": 1000}
	costly := figures{"messages": 2000}
	crash := func(context.Context, string, uint64, int, any) error { return errors.New("panic") }
	for _, test := range []struct {
		name          string
		before, after simulator
		want          []string
	}{
		{"equal", reporting(usual), reporting(usual), nil},
		{"cheaper", reporting(costly), reporting(usual), nil},
		{"dearer", reporting(usual), reporting(costly), []string{"messages in s"}},
		{"nearly always dearer", reporting(usual), reporting(costly, usual, costly, costly, costly), []string{"messages in s"}},
		{"unlucky", reporting(usual, costly), reporting(costly, usual), nil},
		{"one failure", reporting(usual), reporting(figures{"failures": 1}), []string{"failures in s"}},
		{"dearer because calls succeed", reporting(figures{"failures": 50}), reporting(costly), nil},
		{"allocates", reporting(usual), reporting(figures{"allocated bytes": 50e6}), []string{"allocated bytes in s"}},
		{"takes space", reporting(usual), reporting(figures{"peak disk bytes": 50e6}), []string{"peak disk bytes in s"}},
		{"crash", reporting(usual), crash, []string{"the simulation fails"}},
	} {
		differences, err := compareTraffic(t.Context(), test.before, test.after, 1)
		must(t, err)
		var got []string
		for _, d := range differences {
			got = append(got, d.title)
		}
		if !slices.Equal(got, test.want) {
			t.Errorf("%s: found %q, want %q", test.name, got, test.want)
		}
	}
}

func TestFirstDifferenceSeesAnExpiry(t *testing.T) {
	was := []exchange{{"Put()", "ok", "a until tick 3"}, {"Update()", "ok", "b until tick 3"}}
	if d, ok := firstDifference(was, was); ok {
		t.Errorf("equal sequences differ: %s", d.title)
	}
	d, _ := firstDifference(was, []exchange{was[0], {"Update()", "ok", "b"}})
	if want := "Update() on a until tick 3: was ok, then b until tick 3; now ok, then b"; d.title != want {
		t.Errorf("got %q, want %q", d.title, want)
	}
}

const sampleDifferences = `
0.7.0 | answers: .*: was ok, then absent; now ok, then empty set until tick \d+ | an emptied set keeps its expiry
0.7.0 | answers: [\w.]+\([^N]*\) on absent \(now empty .*\): .* | so it has a key, unless TTLIfNone refills it
0.7.0 | traffic: failures in locks .* | an overloaded lock drops waiters later | 1.25 times + 3
`

// countRegressions judges a difference by sampleDifferences.
func countRegressions(t *testing.T, release, part string, d difference) int {
	list, err := parseIntended(sampleDifferences)
	must(t, err)
	found := newFindings(t.Output(), list, release)
	found.addSimulated(part, 1, &d)
	return found.summarize()
}

func TestDoubledFailuresOfALockAreARegression(t *testing.T) {
	overloadedLock := func(failures float64) simulator {
		return func(_ context.Context, _ string, _ uint64, _ int, report any) error {
			const scenario = "locks hold=50ms slow-holders=0 ttl=10s burst=4 utilization=2.5 client=true disturbance=none"
			*report.(*trafficReport) = trafficReport{Scenario: scenario, Figures: figures{"failures": failures}}
			return nil
		}
	}
	for _, test := range []struct {
		release  string
		was, now float64
		want     int
	}{
		{"0.7.0", 40, 46, 0},
		{"0.7.0", 40, 80, 1},
		{"0.7.0", 10, 20, 1},
		{"0.8.0", 40, 46, 1},
		{"0.8.0", 40, 80, 1},
	} {
		differences, err := compareTraffic(t.Context(), overloadedLock(test.was), overloadedLock(test.now), 1)
		must(t, err)
		if len(differences) != 1 || countRegressions(t, test.release, "traffic", differences[0]) != test.want {
			t.Errorf("%+v: wrong verdict on %+v", test, differences)
		}
	}
}

func TestSequenceContinuesAfterAnIntendedDifference(t *testing.T) {
	was := []exchange{
		{"Set.Add(x, TTL, 1.8s)", "ok", "set [x] until tick 4"},
		{"Set.Remove(x)", "ok", "absent"},
		{"Set.Contains(x)", "false", "absent"},
		{"Set.Add(y, TTLIfNone, 40.2s)", "ok", "set [y] until tick 103"},
	}
	for refilled, want := range map[string]int{"set [y] until tick 103": 0, "set [y] until tick 4": 1} {
		now := slices.Clone(was)
		now[1].State = "empty set until tick 4"
		now[2].State = "empty set until tick 4"
		now[3].State = refilled
		d, _ := firstDifference(was, now)
		if got := countRegressions(t, "0.7.0", "answers", d); got != want {
			t.Errorf("%s: %d regressions, want %d", refilled, got, want)
		}
	}
}

func TestTagsAndSkipsAreNotEdits(t *testing.T) {
	const tag = "//go:build system || invariants\n\n"
	const header = "package store\n\nimport \"testing\"\n\n"
	src := writeSources(t, map[string]string{
		"after/go.mod":           "module store\n\ngo 1.27\n",
		"after/store.go":         "package store\n",
		"before/slow_test.go":    header + "func TestSlow(t *testing.T) {\n\tt.Log()\n}\n",
		"after/slow_test.go":     tag + header + "func TestSlow(t *testing.T) {\n\teffort.SkipInQuickRun(t)\n\n\tt.Log()\n}\n",
		"before/short_test.go":   header + "func TestShort(t *testing.T) {\n\tif testing.Short() && t.Name() != \"\" {\n\t\tt.Skip()\n\t}\n}\n",
		"after/short_test.go":    header + "func TestShort(t *testing.T) {\n\tif t.Name() != \"\" {\n\t\teffort.SkipInRaceRun(t)\n\t}\n}\n",
		"after/" + promisedList:  "",
		"before/removed_test.go": tag + header + "func TestRemoved(t *testing.T) { t.Fail() }\n",
	})
	tree, err := mixVersions(src)
	must(t, err)
	s, err := prune(t.Context(), src, tree, ".", true)
	must(t, err)
	if s.chosen != 1 || s.unedited != 2 {
		t.Errorf("want only TestRemoved to be chosen, got %+v", s)
	}
	if passes(t.Context(), tree, "TestRemoved", 1) {
		t.Error("the test with the tag did not run")
	}
}

const oldTests = `package store

import "testing"
import "strings"

func expect(t *testing.T, ok bool) {
	if !ok {
		t.Fail()
	}
}

func peek() int { return hidden }

func TestKept(t *testing.T)     { expect(t, Kept == 1) }
func TestChanged(t *testing.T)  { t.Run("sub", func(t *testing.T) { expect(t, Changed == 1) }) }
func TestInternal(t *testing.T) { expect(t, peek() == 1) }
func TestRenamed(t *testing.T)  { expect(t, strings.Repeat("a", renamed) == "a") }
func TestUnpromised(t *testing.T) { expect(t, Unpromised == 1) }
func TestNeverPassed(t *testing.T) { t.Fail() }
`

// The new version changes a public result, and edits its test to match.
func TestOldTestsFindAnEditedExpectation(t *testing.T) {
	src := writeSources(t, map[string]string{
		"before/go.mod":         "module store\n\ngo 1.27\n",
		"before/store.go":       "package store\n\nvar Kept, Changed, Unpromised, hidden, renamed = 1, 1, 1, 1, 1\n",
		"before/store_test.go":  oldTests,
		"after/go.mod":          "module store\n\ngo 1.27\n",
		"after/store.go":        "package store\n\nvar Kept, Changed, Unpromised, hidden = 1, 2, 2, 2\n",
		"after/" + promisedList: "kvstore.Changed\nkvstore.Kept\n",
		"after/store_test.go":   strings.Replace(oldTests, "Changed == 1", "Changed == 2", 1),
	})

	tree, err := mixVersions(src)
	must(t, err)
	var report strings.Builder
	found := newFindings(&report, nil, "0.1.0")
	must(t, runOldTestsOfModule(t.Context(), src, tree, ".", found))
	if found.summarize() != 1 || !strings.Contains(report.String(), "WORSE test: . TestChanged/sub\n") {
		t.Errorf("want one finding, for TestChanged/sub:\n%s", &report)
	}

	tree, err = mixVersions(src)
	must(t, err)
	s, err := prune(t.Context(), src, tree, ".", true)
	must(t, err)
	if s.chosen != 1 || s.internal != 2 || s.broken != 1 || s.unedited != 2 {
		t.Errorf("want only the edited test to be chosen, got %+v", s)
	}
}

// The scripts are kvctl's main tests, and their commands borrow functions of the program.
func TestEditedScriptOfKvctlIsChosen(t *testing.T) {
	const test = `package main

import "testing"

func runScripts(dir string, code int) { loadCertificates() }

func TestScripts(t *testing.T) { runScripts("testdata", exitUsage) }
func TestUnit(t *testing.T)    { loadCertificates() }
`
	src := writeSources(t, map[string]string{
		"before/cmd/kvctl/main_test.go":       test,
		"before/cmd/kvctl/testdata/del.txtar": "old",
		"after/cmd/kvctl/main_test.go":        test,
		"after/cmd/kvctl/testdata/del.txtar":  "new",
		"after/" + promisedList:               "",
		"after/cmd/kvctl/go.mod":              "module kvctl\n\ngo 1.27\n",
		"after/cmd/kvctl/main.go":             "package main\n\nconst exitUsage = 2\n\nfunc loadCertificates() {}\n",
	})
	tree, err := mixVersions(src)
	must(t, err)
	s, err := prune(t.Context(), src, tree, "cmd/kvctl", true)
	must(t, err)
	if s.chosen != 1 || s.internal != 1 {
		t.Errorf("want only TestScripts to be chosen, got %+v", s)
	}
}

func writeSources(t *testing.T, files map[string]string) sources {
	work, err := filepath.EvalSymlinks(t.TempDir())
	must(t, err)
	src := sources{work: work, before: filepath.Join(work, "before"), after: filepath.Join(work, "after")}
	for name, text := range files {
		must(t, os.MkdirAll(filepath.Join(work, filepath.Dir(name)), 0o755))
		must(t, os.WriteFile(filepath.Join(work, name), []byte(text), 0o644))
	}
	return src
}
