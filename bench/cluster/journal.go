package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// A cell identifies one measurement: one system running one workload in one round.
type cell struct {
	Round    int    `json:"round"`
	Workload string `json:"workload"`
	System   string `json:"system"`
	// Setting describes the benchmark's parameters. Only cells with the same Setting are compared.
	Setting string `json:"setting"`
}

// A result is the outcome of one measurement, stored as one JSON line in the journal.
type result struct {
	cell
	outcome
	Suite   string `json:"suite,omitzero"`
	Failure string `json:"failure,omitzero"`
}

// A journal holds results, and saves them and their tables whenever one is added.
type journal struct {
	// name is the path of the output files without their extension. If it is empty, nothing is saved.
	name    string
	results []result
}

// openJournal opens the named journal. If resume is true, it loads the results of an earlier run. Otherwise it
// renames the earlier file to *.old.
func openJournal(name string, resume bool) (j *journal, err error) {
	j = &journal{name: name}
	switch {
	case name == "" && resume:
		return nil, errors.New("-resume needs the -out of the run to go on with")
	case name == "":
		return j, nil
	case resume:
		j.results, err = readResults(name + ".jsonl")
	default:
		err = os.Rename(name+".jsonl", name+".jsonl.old")
	}
	if errors.Is(err, fs.ErrNotExist) {
		err = os.MkdirAll(filepath.Dir(name), 0o755)
	}
	return j, err
}

// hasSucceeded reports whether the journal contains a successful measurement for c.
func (j *journal) hasSucceeded(c cell) bool {
	return slices.ContainsFunc(j.results, func(r result) bool { return r.cell == c && r.Failure == "" })
}

func (j *journal) add(r result) error {
	j.results = append(j.results, r)
	err := save(j.name, j.results, tabulate(j.results))
	if err == nil && j.name != "" && r.Series != nil {
		err = replaceFile(j.name+".svg", []byte(drawOutageChart(j.results)))
	}
	if err == nil && j.name != "" && r.Suite == "overload" {
		err = replaceFile(j.name+".svg", []byte(drawOverloadChart(j.results)))
	}
	return err
}

func readResults(file string) (results []result, err error) {
	text, err := os.ReadFile(file)
	for line := range bytes.Lines(text) {
		var r result
		if json.Unmarshal(line, &r) != nil || r.System == "" {
			return nil, fmt.Errorf("line %d of %s is not a result of a suite; remove it, or name another file", len(results)+1, file)
		}
		results = append(results, r)
	}
	return results, err
}

// save writes name.jsonl and name.md, unless name is empty.
func save(name string, results []result, table string) error {
	if name == "" {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	var lines bytes.Buffer
	enc := json.NewEncoder(&lines)
	for _, r := range results {
		if err := enc.Encode(r); err != nil {
			return err
		}
	}
	return errors.Join(replaceFile(name+".jsonl", lines.Bytes()), replaceFile(name+".md", []byte(table)))
}

// replaceFile atomically replaces the content of a file.
func replaceFile(name string, content []byte) error {
	f, err := os.Create(name + ".new")
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), name)
}
