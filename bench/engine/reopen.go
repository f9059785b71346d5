package main

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// This file measures how soon a store serves reads after it is opened, both after a clean close and after a kill
// under full write load. The files are evicted from the page cache first, so the results can be compared with the
// disk's sequential read baseline.

// memtablesBeforeKill is how many memtables' worth of data is written before the kill. It is large enough that some
// memtables are still waiting to be flushed.
const memtablesBeforeKill = 3

// readyLine is the line that the writer process prints when it has written enough to be killed.
const readyLine = "ready"

// measureReopen measures the time to open the store and read one key. The reported rate is the inverse of that
// time.
func (j job) measureReopen(p engineSpec) (r result, err error) {
	w := j.Workload
	r = result{Workload: w.Name, Engine: j.Engine, Ops: 1}
	if err := evictDirFromCache(j.Dir); err != nil {
		return r, err
	}
	base := meter.Self.Peak()
	before := readCounters()
	began := time.Now()
	e, err := j.open(p)
	if err != nil {
		return r, err
	}
	r.OpenSeconds = time.Since(began).Seconds()
	v := verifier{e: e, w: w}
	err = v.check(w.Keys / 2)
	took := time.Since(began)
	after := readCounters()
	r.Seconds = took.Seconds()
	r.OpsPerSecond = 1 / took.Seconds()
	r.CPU = micros(after.cpu - before.cpu)
	r.DeviceReads = float64(after.read - before.read)
	peak := meter.Self.Peak()
	anonymous := meter.Self.Anonymous()
	r.PeakRSS = float64(peak) - float64(base)
	r.AnonymousRSS = float64(anonymous)
	began = time.Now()
	err = errors.Join(err, e.close())
	r.CloseSeconds = time.Since(began).Seconds()
	if err == nil && j.Verify {
		err = j.verify(p, driveResult{})
	}
	return r, err
}

// writeUntilKilled overwrites keys forever, and prints readyLine once it has written enough data.
func (j job) writeUntilKilled(p engineSpec) error {
	e, err := j.open(p)
	if err != nil {
		return err
	}
	w := j.Workload
	enough := memtablesBeforeKill * uint64(j.MemtableBytes) / uint64(keyBytes+w.ValueBytes)
	done := make([]paddedCounter, w.Callers)
	go func() {
		for {
			var n uint64
			for i := range done {
				n += done[i].Load()
			}
			if n >= enough {
				fmt.Println(readyLine)
				return
			}
			time.Sleep(time.Millisecond)
		}
	}()
	_, err = drive(e, workload{Updates: 100, Draw: "uniform", ValueBytes: w.ValueBytes, Keys: w.Keys, Callers: w.Callers},
		driveOptions{seed: j.Seed, done: done})
	return errors.Join(err, e.close(), errors.New("a writer that nobody killed"))
}

// startAndKillWriter starts a writer process and kills it when it prints readyLine.
func (m *measurement) startAndKillWriter(j job) error {
	j.Write = true
	cmd, err := m.command(j)
	if err != nil {
		return err
	}
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	ended := m.enforceLimits(cmd.Process, j)
	line, readErr := bufio.NewReader(out).ReadString('\n')
	killErr := cmd.Process.Kill()
	waitErr := cmd.Wait()
	if err := ended(); err != nil {
		return err
	}
	if _, killed := errors.AsType[*exec.ExitError](waitErr); line == readyLine+"\n" && killed {
		return nil
	}
	return fmt.Errorf("writer before the kill: said %q: %w", line, errors.Join(readErr, killErr, waitErr))
}
