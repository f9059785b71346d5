// Host measures how embedded kvstore performs in a host program that is CPU-bound, small or short-lived.
//
//	go run -C bench/host -tags peers . -trials 'busy|service'
//
// Each trial has a baseline, called its yardstick: either Pebble or the same work in an idle program. The trial and
// its baseline run alternately, each in a separate process. A ratio above 1 means that the trial beat its baseline.
// Without the build tag "peers", only kvstore is measured.
package main

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"regexp"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// jobVariable is the environment variable that passes a job to a child process, as JSON.
const jobVariable = "KVSTORE_BENCH_HOST"

// settings are the same for all trials of a run.
type settings struct {
	Time      time.Duration
	BriefKeys int
	MovedKeys int
}

// A job is one run of a trial, or of the trial's baseline if Yardstick is set.
type job struct {
	settings
	Trial     string
	Yardstick bool
	Dir       string
}

// A figure is one result of a job.
type figure struct {
	Unit         string
	Value        float64
	MoreIsBetter bool
}

func main() {
	log.SetFlags(0)
	if runAsChild() {
		return
	}
	var s settings
	flag.DurationVar(&s.Time, "time", 2*time.Second, "how long a rate or a latency is measured")
	flag.IntVar(&s.BriefKeys, "brief", 20_000, "keys in the store that is opened briefly")
	flag.IntVar(&s.MovedKeys, "moved", 200_000, "keys of the replica that is restored or handed over")
	rounds := flag.Int("rounds", 5, "how often each trial runs")
	pattern := flag.String("trials", "", "a regular expression for the names of the trials to run")
	flag.Parse()
	wanted, err := regexp.Compile(*pattern)
	exitOnError(err)
	exitOnError(compare(os.Stdout, wanted, s, *rounds))
}

// exitOnError exits the process if err is not nil, because measurements of a failing store are meaningless.
func exitOnError(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// runAsChild runs the job in jobVariable, if that is set, and reports whether it did.
func runAsChild() bool {
	text := os.Getenv(jobVariable)
	if text == "" {
		return false
	}
	var j job
	exitOnError(json.Unmarshal([]byte(text), &j))
	for _, t := range trials {
		if t.name == j.Trial {
			exitOnError(json.NewEncoder(os.Stdout).Encode(t.run(j)))
		}
	}
	return true
}

// compare runs the trials whose names match wanted, and prints a table of the results.
func compare(out io.Writer, wanted *regexp.Regexp, s settings, rounds int) error {
	table := meter.NewTable("trial", "unit", "kvstore", "yardstick", "ratio")
	for _, t := range trials {
		if !wanted.MatchString(t.name) {
			continue
		}
		var ours, theirs [][]figure
		for range rounds {
			our, err := measure(job{settings: s, Trial: t.name})
			if err != nil {
				return err
			}
			ours = append(ours, our)
			if openPebble == nil {
				continue
			}
			their, err := measure(job{settings: s, Trial: t.name, Yardstick: true})
			if err != nil {
				return err
			}
			theirs = append(theirs, their)
		}
		addRows(table, t.name, ours, theirs)
	}
	if len(table.Rows) == 0 {
		return errors.New("no trial has run; check -trials and -rounds")
	}
	_, err := fmt.Fprint(out, table)
	return err
}

// measure runs j in a child process with a new temporary directory.
func measure(j job) (figures []figure, err error) {
	if j.Dir, err = os.MkdirTemp("", "host"); err != nil {
		return nil, err
	}
	defer os.RemoveAll(j.Dir)
	text, err := json.Marshal(j)
	if err != nil {
		return nil, err
	}
	child := exec.Command(os.Args[0])
	child.Env = append(os.Environ(), jobVariable+"="+string(text))
	child.Stderr = os.Stderr
	answer, err := child.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", j.Trial, err)
	}
	err = json.Unmarshal(answer, &figures)
	return figures, err
}

// addRows adds a row for each figure of a trial. ours and theirs hold the figures of kvstore and of the baseline,
// indexed by round.
func addRows(table *meter.Table, trial string, ours, theirs [][]figure) {
	if len(ours) == 0 {
		return
	}
	for i, f := range ours[0] {
		var our, their, ratios []float64
		for round := range ours {
			our = append(our, ours[round][i].Value)
		}
		if len(theirs) == 0 {
			table.Add(trial, f.Unit, meter.Short(meter.Median(our)), "", "")
			continue
		}
		for round := range theirs {
			a := our[round]
			b := theirs[round][i].Value
			ratio := b / a
			if f.MoreIsBetter {
				ratio = a / b
			}
			their = append(their, b)
			ratios = append(ratios, ratio)
		}
		table.Add(trial, f.Unit, meter.Short(meter.Median(our)), meter.Short(meter.Median(their)), meter.Ranged(ratios))
	}
}
