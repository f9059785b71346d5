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

// A cell is one system on one workload in one round.
type cell struct {
	Round    int    `json:"round"`
	Workload string `json:"workload"`
	System   string `json:"system"`
	Setting  string `json:"setting"` // only cells that agree in it are compared
}

// A result is one line of a journal.
type result struct {
	cell
	outcome
	Suite   string `json:"suite,omitzero"`
	Failure string `json:"failure,omitzero"`
}

// A journal holds results, and saves them and their tables whenever one is added.
type journal struct {
	name    string // of the files, without extension; "" saves nothing
	results []result
}

// openJournal goes on with the lines of an earlier run, or else sets them aside.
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

// hasSucceeded tells whether a cell was measured with success.
func (j *journal) hasSucceeded(c cell) bool {
	return slices.ContainsFunc(j.results, func(r result) bool { return r.cell == c && r.Failure == "" })
}

func (j *journal) add(r result) error {
	j.results = append(j.results, r)
	err := save(j.name, j.results, tabulate(j.results))
	if err == nil && j.name != "" && r.Series != nil {
		err = replaceFile(j.name+".svg", []byte(drawOutageChart(j.results)))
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

// replaceFile leaves the old content or the new, whenever it is interrupted.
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
