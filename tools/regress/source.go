package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// sources names the temporary copies of the two versions.
type sources struct {
	work   string // contains the other directories
	before string
	after  string
}

// everyday returns the directory with the files of the working tree's package everyday that both versions run.
func (s sources) everyday() string { return filepath.Join(s.work, "everyday") }

// unpack copies all that a run needs, so that the user can go on editing.
func (s sources) unpack(ctx context.Context, from, to string) error {
	if err := unpackCommit(ctx, s.before, from); err != nil {
		return err
	}
	isPortable := func(name string) bool { return name != "everyday_test.go" }
	if err := copyTree(s.everyday(), filepath.Join(*repository, everydayDir), isPortable); err != nil {
		return err
	}
	if to != "" {
		return unpackCommit(ctx, s.after, to)
	}
	return copyWorkingTree(ctx, s.after)
}

func unpackCommit(ctx context.Context, dir, version string) error {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return err
	}
	_, err := run(ctx, *repository, "bash", "tools/released.sh", dir, version)
	return err
}

// copyWorkingTree copies the files that git does not ignore, including uncommitted changes.
func copyWorkingTree(ctx context.Context, dir string) error {
	names, err := run(ctx, *repository, "git", "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	if err != nil {
		return err
	}
	for name := range strings.SplitSeq(strings.TrimSuffix(names, "\x00"), "\x00") {
		err := copyFile(filepath.Join(dir, name), filepath.Join(*repository, name))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// copyTree copies the files whose slash-separated relative names are wanted.
func copyTree(target, source string, wanted func(name string) bool) error {
	return fs.WalkDir(os.DirFS(source), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || !wanted(name) {
			return err
		}
		return copyFile(filepath.Join(target, name), filepath.Join(source, name))
	})
}

// copyFile skips anything but a regular file, such as a nested repository.
func copyFile(target, source string) error {
	info, err := os.Stat(source)
	if err != nil || !info.Mode().IsRegular() {
		return err
	}
	content, err := os.ReadFile(source)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
		return err
	}
	return os.WriteFile(target, content, info.Mode().Perm())
}

// releaseLine matches a release and its commit in tools/released.sh, which lists the oldest first.
var releaseLine = regexp.MustCompile(`(?m)^([\w.-]+)\) commit=(\w+)`)

// lastReleaseOf returns the newest release that a version or commit includes. The empty version is the last release.
func lastReleaseOf(ctx context.Context, version string) (string, error) {
	script, err := os.ReadFile(filepath.Join(*repository, "tools", "released.sh"))
	if err != nil {
		return "", err
	}
	for _, line := range slices.Backward(releaseLine.FindAllStringSubmatch(string(script), -1)) {
		release, commit := line[1], line[2]
		if version == "" || version == release {
			return release, nil
		}
		if _, err := run(ctx, *repository, "git", "merge-base", "--is-ancestor", commit, version); err == nil {
			return release, nil
		}
	}
	return "", fmt.Errorf("cannot compare with %q; name a release or a commit of this clone", version)
}

// systemTag adds the tests of whole systems, which a plain "go test" leaves out.
const systemTag = "-tags=system"

// goTest runs "go test". With -trimpath, temporary trees share the build cache with each other and with earlier runs.
func goTest(ctx context.Context, dir string, args ...string) (stdout string, err error) {
	return run(ctx, dir, "go", append([]string{"test", "-trimpath", "-vet=off", systemTag}, args...)...)
}

// run returns the standard output of a command even if it fails. The error includes the standard error.
func run(ctx context.Context, dir, program string, args ...string) (stdout string, err error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = dir
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", filepath.Base(program), err, strings.TrimSpace(stderr.String()))
	}
	return string(output), err
}
