package kvtest

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	seedFlag  = flag.Uint64("kvtest.seed", 0, "the only seed that kvtest.Seeds runs; also -seed, unless the program has such a flag")
	seedsFlag = flag.Int("kvtest.seeds", 0, "how many seeds kvtest.Seeds runs, instead of its default; also -seeds, unless the program has such a flag")
)

// shortNamesFlag defines -seed and -seeds when the command line is parsed. That cannot be done on import,
// because the program may define these names later, and package flag has no other hook in between.
const shortNamesFlag = "kvtest.short-names"

// shortName matches a short name with its number, in a command line whose arguments are on one line each.
var shortName = regexp.MustCompile(`(?m)^--?seeds?[=\n]\d`)

func init() {
	given := os.Args
	if len(given) < 2 || !strings.HasPrefix(given[1], "-") || !shortName.MatchString(strings.Join(given[1:], "\n")) {
		return
	}
	os.Args = slices.Insert(slices.Clone(given), 1, "-"+shortNamesFlag)
	flag.BoolFunc(shortNamesFlag, "kvtest sets this by itself", func(string) error {
		os.Args = slices.DeleteFunc(slices.Clone(os.Args), func(arg string) bool { return arg == "-"+shortNamesFlag })
		for _, name := range []string{"seed", "seeds"} {
			if long := flag.Lookup("kvtest." + name); flag.Lookup(name) == nil {
				flag.Var(long.Value, name, "short for -"+long.Name)
			}
		}
		return nil
	})
}

// tortureSeeds is how many times more seeds run under KVSTORE_TORTURE=1.
const tortureSeeds = 100

// Seeds runs a test for seeds 1 to n, each as a subtest. The flag -kvtest.seeds changes
// n, KVSTORE_TORTURE=1 multiplies it, and -kvtest.seed runs one seed alone. The flags are also
// called -seeds and -seed, unless the program has its own of these names.
func Seeds(t *testing.T, n int, test func(t *testing.T, seed uint64)) {
	t.Helper()
	if *seedFlag != 0 {
		test(t, *seedFlag)
		return
	}
	if os.Getenv("KVSTORE_TORTURE") != "" {
		n *= tortureSeeds
	}
	if *seedsFlag > 0 {
		n = *seedsFlag
	}
	for seed := uint64(1); seed <= uint64(n); seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { test(t, seed) })
	}
}

// replayCommand is what runs one test with one seed again.
func replayCommand(test string, seed uint64) string {
	test, _, _ = strings.Cut(test, "/seed=")
	parts := strings.Split(test, "/")
	for i, p := range parts {
		parts[i] = "^" + regexp.QuoteMeta(p) + "$"
	}
	return fmt.Sprintf("%s %s -count=1 -run '%s' -kvtest.seed %d", testCommand(), testedPackage(), strings.Join(parts, "/"), seed)
}

// testedPackage is the import path of the package under test, as far as the
// binary tells.
func testedPackage() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		if path, ok := strings.CutSuffix(info.Path, ".test"); ok {
			return path
		}
	}
	return "."
}

// exitStalled ends a process whose bubble is stuck.
func exitStalled(test string, seed uint64, stall time.Duration, stacks []byte) {
	fmt.Fprintf(os.Stderr, "%s\nkvtest: %s: nothing happened for %v of real time; seed %d; replay: %s\n", stacks, test, stall, seed, replayCommand(test, seed))
	os.Exit(2)
}
