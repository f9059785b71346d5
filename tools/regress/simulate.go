package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"

	"golang.org/x/sync/errgroup"
)

const everydayDir = "internal/test/everyday"

// A comparison runs one seed on both versions, and returns what is worse. An error means that the old version could
// not run it.
type comparison func(ctx context.Context, before, after simulator, seed uint64) ([]difference, error)

type difference struct {
	title   string
	details []string
	// was and now are the medians of a figure of the traffic.
	was, now float64
	// next is the following difference of a sequence of calls. It matters only if this one is intended.
	next *difference
}

var comparisons = map[string]comparison{"traffic": compareTraffic, "answers": compareAnswers}

// A simulator runs a test of package everyday on one version, and decodes its observation into report.
type simulator func(ctx context.Context, test string, seed uint64, timing int, report any) error

func runSimulations(ctx context.Context, src sources, parts []string, found *findings) error {
	parts = slices.DeleteFunc(slices.Clone(parts), func(part string) bool { return comparisons[part] == nil })
	if len(parts) == 0 {
		return nil
	}
	fmt.Println("building the simulation for both versions")
	before, err := buildSimulator(ctx, src, src.before)
	if err != nil {
		return fmt.Errorf("building the simulation for the old version: %w", err)
	}
	after, err := buildSimulator(ctx, src, src.after)
	if err != nil {
		return fmt.Errorf("building the simulation for the new version: %w", err)
	}
	for _, part := range parts {
		fmt.Printf("%s: seeds %d to %d\n", part, *firstSeed, *firstSeed+*seedCount-1)
		if err := compareSeeds(ctx, part, before, after, found); err != nil {
			return err
		}
	}
	return nil
}

func compareSeeds(ctx context.Context, part string, before, after simulator, found *findings) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(runtime.GOMAXPROCS(0))
	for i := range *seedCount {
		seed := *firstSeed + i
		group.Go(func() error {
			differences, err := comparisons[part](ctx, before, after, seed)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if err != nil {
				return fmt.Errorf("the old version fails in %s: %w", replayCommand(part, seed), err)
			}
			for _, d := range differences {
				found.addSimulated(part, seed, &d)
			}
			return nil
		})
	}
	return group.Wait()
}

// buildSimulator replaces the tree's package everyday with the working tree's, so that both versions get the same calls.
func buildSimulator(ctx context.Context, src sources, tree string) (simulator, error) {
	dir := filepath.Join(tree, everydayDir)
	if err := os.RemoveAll(dir); err != nil {
		return nil, err
	}
	if err := os.CopyFS(dir, os.DirFS(src.everyday())); err != nil {
		return nil, err
	}
	program := filepath.Join(dir, "everyday.test")
	if _, err := goTest(ctx, dir, "-c", "-ldflags=-s", "-o", program); err != nil {
		return nil, err
	}
	return func(ctx context.Context, test string, seed uint64, timing int, report any) error {
		file := filepath.Join(dir, fmt.Sprint(seed, ".json"))
		defer os.Remove(file)
		output, err := run(ctx, dir, program, "-test.run=^"+test+"$", "-test.timeout=10m",
			fmt.Sprint("-scenario=", seed), fmt.Sprint("-timing=", timing), "-report="+file)
		if err != nil {
			return fmt.Errorf("%s%w", output, err)
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		return json.Unmarshal(text, report)
	}, nil
}

// failedSimulation describes a run that only the new version could not finish.
func failedSimulation(err error) []difference {
	return []difference{{title: "the simulation fails", details: []string{excerpt(err.Error())}}}
}
