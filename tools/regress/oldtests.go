package main

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// modules lists the modules that users build on. The root comes first, because the others use its test helpers.
var modules = []string{".", "cmd/kvctl", "contrib/resp", "contrib/s3", "contrib/telemetry"}

// repositoryTests matches the tests of the repository itself, such as its layout and history, and those that need root.
var repositoryTests = regexp.MustCompile(`^(deploy|internal/test/(archtest|upgrade|power))/`)

// isTestCode reports whether a file comes from the old version. That includes the manual, whose examples tests run.
func isTestCode(name string) bool {
	isTestInput := strings.Contains("/"+name, "/testdata/") || strings.HasSuffix(name, ".md")
	return strings.HasSuffix(name, "_test.go") || isTestInput || isHelper(name)
}

func isHelper(name string) bool {
	return strings.HasPrefix(name, "internal/test/") && !strings.HasSuffix(name, "_test.go")
}

// runOldTests runs the old version's tests in a tree that has the new version's product.
func runOldTests(ctx context.Context, src sources, found *findings) error {
	tree, err := mixVersions(src)
	if err != nil {
		return err
	}
	for _, module := range modules {
		if err := runOldTestsOfModule(ctx, src, tree, module, found); err != nil {
			return fmt.Errorf("running the old tests of %s: %w", module, err)
		}
	}
	return nil
}

func mixVersions(src sources) (tree string, err error) {
	tree = filepath.Join(src.work, "mixed")
	if err := copyTree(tree, src.after, func(name string) bool { return !isTestCode(name) }); err != nil {
		return "", err
	}
	return tree, copyTree(tree, src.before, func(name string) bool {
		return isTestCode(name) && !(strings.HasSuffix(name, "_test.go") && repositoryTests.MatchString(name))
	})
}

func runOldTestsOfModule(ctx context.Context, src sources, tree, module string, found *findings) error {
	s, err := prune(ctx, src, tree, module, *onlyEdited)
	if err != nil {
		return err
	}
	fmt.Printf("tests of %s: running %d; leaving out %d that use internals, %d that no longer compile and %d unedited\n",
		module, s.chosen, s.internal, s.broken, s.unedited)
	if s.chosen == 0 {
		return nil
	}
	args := []string{"-json", "-count=1", "-timeout=30m"}
	for _, dir := range s.dirs {
		args = append(args, filepath.Join(tree, dir))
	}
	events, err := goTest(ctx, filepath.Join(tree, module), args...)
	failures := parseFailures(events)
	if len(failures) == 0 {
		return err
	}
	rootPath, err := run(ctx, tree, "go", "list", "-m")
	if err != nil {
		return err
	}
	for _, f := range failures {
		dir := path.Clean("." + strings.TrimPrefix(f.pkg, strings.TrimSpace(rootPath)))
		title := strings.TrimSpace("test: " + dir + " " + f.test)
		switch {
		case found.excuse(difference{title: title}):
		case f.test == "":
			found.report(title, excerpt(f.output))
		case passes(ctx, filepath.Join(tree, dir), f.test, 3):
			fmt.Println("flaky, since it then passed three times:", title)
		case !passes(ctx, filepath.Join(src.before, dir), f.test, 1):
			fmt.Println("not compared, since the old version fails too:", title)
		default:
			found.report(title, excerpt(f.output))
		}
	}
	return ctx.Err()
}

func passes(ctx context.Context, dir, test string, count int) bool {
	var pattern []string
	for part := range strings.SplitSeq(test, "/") {
		pattern = append(pattern, "^"+regexp.QuoteMeta(part)+"$")
	}
	_, err := goTest(ctx, dir, "-failfast", fmt.Sprint("-count=", count), "-run="+strings.Join(pattern, "/"))
	return err == nil
}

// A failure names a failed test, or only a package if that did not build or did not finish its tests.
type failure struct {
	pkg, test, output string
}

// parseFailures reads the output of "go test -json". It leaves out a test or package whose failure a subtest explains.
// It keeps a package that panicked, since the remaining tests have not run.
func parseFailures(events string) (failures []failure) {
	output := map[[2]string][]string{}
	panicked := map[string]bool{}
	for line := range strings.Lines(events) {
		var e struct{ Action, Package, Test, Output, ImportPath, FailedBuild string }
		if json.Unmarshal([]byte(line), &e) != nil {
			continue
		}
		panicked[e.Package] = panicked[e.Package] || strings.HasPrefix(e.Output, "panic: ")
		key := [2]string{e.Package + e.ImportPath, e.Test}
		output[key] = append(output[key], e.Output)
		if e.Action != "fail" {
			continue
		}
		if e.FailedBuild != "" {
			key[0] = e.FailedBuild
		}
		explained := slices.ContainsFunc(failures, func(f failure) bool {
			return f.pkg == e.Package && (e.Test == "" && !panicked[e.Package] || strings.HasPrefix(f.test, e.Test+"/"))
		})
		if !explained {
			failures = append(failures, failure{pkg: e.Package, test: e.Test, output: strings.Join(output[key], "")})
		}
	}
	return failures
}

// excerpt keeps both ends of a long text, since a panic explains itself at the start and a script at the end.
func excerpt(text string) string {
	const linesPerEnd = 15
	lines := strings.Split(strings.TrimSpace(text), "\n")
	if len(lines) > 2*linesPerEnd {
		lines = slices.Replace(lines, linesPerEnd, len(lines)-linesPerEnd, "...")
	}
	return strings.Join(lines, "\n")
}
