package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"example.com/kvstore/bench/large/thin"
)

// A thinRun holds the flags of a trial on the thin volume. Its dir holds the image.
type thinRun struct {
	run
	// work is the temporary directory of the trial's nodes.
	work string
	// batches counts the batches of overwrites that the image has received.
	batches int

	gb, volumeGB     float64
	memoryMiB        int64
	weight           float64
	isRealTime       bool
	diskLatency      time.Duration
	diskMB, diskIOPS float64
}

// A trialFunc runs one trial.
type trialFunc = func(context.Context) error

// executeThin runs the trial that args name. It uses simulate for those that run in simulated time.
func executeThin(ctx context.Context, args []string, out io.Writer, simulate func(context.Context, trialFunc) error) error {
	r := &thinRun{run: run{out: out}}
	trials := map[string]trialFunc{
		"fill":      r.fillImage,
		"overwrite": r.overwriteImage,
		"one":       r.measureLoneNode,
		"join":      r.measureJoin,
		"rebuild":   r.measureRebuild,
		"badbit":    r.measureBadBit,
	}
	if len(args) == 0 || trials[args[0]] == nil {
		return errors.New("follow thin with fill, overwrite, one, join, rebuild or badbit; -h after it lists the flags")
	}
	name := args[0]
	if err := r.parseFlags(name, args[1:]); err != nil {
		return err
	}
	if err := r.prepare(); err != nil {
		return err
	}
	if name == "fill" {
		return r.fillImage(ctx)
	}
	if err := r.loadImage(); err != nil {
		return err
	}
	// Hard links to the image's tables must be on the same file system.
	work, err := os.MkdirTemp(r.dir, "nodes")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	r.work = work
	if r.isRealTime || name == "overwrite" || name == "one" {
		r.isRealTime = true
		return trials[name](ctx)
	}
	return simulate(ctx, trials[name])
}

func (r *thinRun) parseFlags(trial string, args []string) error {
	f := flag.NewFlagSet("thin "+trial, flag.ContinueOnError)
	f.StringVar(&r.dir, "dir", "", "the `directory` of the image, which stays (required)")
	keys := f.Float64("keys", 1e8, "fill: the number of keys")
	f.IntVar(&r.value, "value", 9950, "fill: bytes of a value")
	f.Float64Var(&r.gb, "gb", 0, "overwrite: how much to write; join, rebuild: stop after this much, unless it is 0")
	f.Float64Var(&r.volumeGB, "volume", 2200, "the size of each node's volume, in `GB`")
	f.Int64Var(&r.memoryMiB, "memory", 1024, "the MemoryBytes of each node, in `MiB`")
	f.IntVar(&r.gets, "gets", 20_000, "one: gets for each row that measures them")
	f.IntVar(&r.rate, "rate", 0, "join, rebuild, badbit: calls a second of the load")
	f.Float64Var(&r.weight, "weight", 1, "join: the Weight of the new node")
	f.DurationVar(&r.timeout, "patience", 24*time.Hour, "the longest wait for a cluster")
	f.BoolVar(&r.isRealTime, "real", false, "join, rebuild, badbit: use real time and TCP, and no model of a disk")
	f.DurationVar(&r.diskLatency, "disk-latency", 500*time.Microsecond, "the latency of a read from the modelled disk")
	f.Float64Var(&r.diskMB, "disk-mb", 1000, "MB a second of the modelled disk")
	f.Float64Var(&r.diskIOPS, "disk-iops", 16_000, "operations a second of the modelled disk")
	if err := f.Parse(args); err != nil {
		return err
	}
	r.keys = int(*keys)
	switch {
	case r.dir == "" || f.NArg() > 0:
		return errors.New("give -dir and no argument")
	case *keys < 1 || *keys > math.MaxUint32:
		return fmt.Errorf("-keys is from 1 to %d", uint32(math.MaxUint32))
	case r.value < 1 || r.value > thin.MaxValueBytes:
		return fmt.Errorf("-value is from 1 to %d", thin.MaxValueBytes)
	case r.gets < 1 || r.diskMB <= 0 || r.diskIOPS <= 0:
		return errors.New("-gets, -disk-mb and -disk-iops are positive")
	case trial == "overwrite" && r.gb <= 0:
		return errors.New("give -gb, the amount to overwrite")
	}
	return nil
}

// simulate runs a trial in simulated time, in which the CPU is infinitely fast. A process may call it only once.
func simulate(ctx context.Context, trial trialFunc) error {
	result := make(chan error)
	never := make(chan struct{})
	test := testing.InternalTest{Name: "Trial", F: func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			// Time would stand still while the trial waited for ctx, which is from outside the bubble.
			result <- trial(t.Context())
			// If the test returned, testing.Main would end the process.
			<-never
		})
	}}
	// Package synctest needs a testing.T, and only a test runner can make one.
	matchAll := func(_, _ string) (bool, error) { return true, nil }
	go testing.Main(matchAll, []testing.InternalTest{test}, nil, nil)
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
