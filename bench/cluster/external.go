package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// An externalProgram is a shell command, given with -beside, that runs in each round and is reported like a system
// under test.
type externalProgram struct{ name, workload, command string }

func parseProgram(text string) (externalProgram, error) {
	parts := strings.SplitN(text, ":", 3)
	if len(parts) < 3 || parts[0] == "" || parts[2] == "" {
		return externalProgram{}, errors.New("write it as name:workload:command")
	}
	if _, taken := systems[parts[0]]; taken {
		return externalProgram{}, fmt.Errorf("%s is a system; choose another name", parts[0])
	}
	return externalProgram{parts[0], parts[1], parts[2]}, nil
}

// watchdogScript runs the command $1 and kills its whole process group when descriptor 3 reaches EOF. The kernel
// closes that pipe no matter how the benchmark dies.
const watchdogScript = `(read _ <&3; kill -9 0) >&- 2>&- & sh -c "$1"`

var printedRate = regexp.MustCompile(`(\d[\d,]*(?:\.\d+)?(?:e\+?\d+)?) *ops/s`)

// runProgram runs a shell command with TMPDIR set to dir, and returns the last rate that the command prints.
func runProgram(ctx context.Context, command, dir string) (outcome, error) {
	watch, alive, err := os.Pipe()
	if err != nil {
		return outcome{}, err
	}
	defer watch.Close()
	defer alive.Close()
	cmd := exec.CommandContext(ctx, "sh", "-c", watchdogScript, "sh", command)
	cmd.Env = append(os.Environ(), "TMPDIR="+dir)
	cmd.ExtraFiles = []*os.File{watch}
	cmd.WaitDelay = 5 * time.Second
	setProcessGroup(cmd)
	out, err := cmd.CombinedOutput()
	var r outcome
	for _, match := range printedRate.FindAllStringSubmatch(string(out), -1) {
		if rate, err := strconv.ParseFloat(strings.ReplaceAll(match[1], ",", ""), 64); err == nil {
			r.OpsPerSecond = rate
		}
	}
	if err == nil && r.OpsPerSecond == 0 {
		err = errors.New(`it must print a rate, such as "1234 ops/s"`)
	}
	if err != nil {
		return r, fmt.Errorf("%w; its output ends with %q", err, out[max(0, len(out)-200):])
	}
	return r, nil
}
