package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// The files are what 'kvctl status -o json' of a release has printed during a change. The same
// status is printed with the same names, types and values today.
func TestStatusKeepsItsFields(t *testing.T) {
	files, _ := filepath.Glob("testdata/released/*-status.json")
	require.NotEmpty(t, files)
	for _, file := range files {
		released, err := os.ReadFile(file)
		require.NoError(t, err)
		var status kvstore.Status
		require.NoError(t, json.Unmarshal(released, &status))
		require.NotNil(t, status.Change)
		var printed bytes.Buffer
		require.NoError(t, (&output{stdout: &printed, json: true}).printResult(status, ""))

		var then, now any
		require.NoError(t, json.Unmarshal(released, &then))
		require.NoError(t, json.Unmarshal(printed.Bytes(), &now))
		require.Subset(t, leaves("", now), leaves("", then), file)
	}
}

// leaves lists the values in a JSON document, each with its path.
func leaves(path string, tree any) (all []string) {
	switch tree := tree.(type) {
	case []any:
		for i, element := range tree {
			all = append(all, leaves(fmt.Sprintf("%s[%d]", path, i), element)...)
		}
	case map[string]any:
		for name, value := range tree {
			all = append(all, leaves(path+"."+name, value)...)
		}
	default:
		all = []string{fmt.Sprintf("%s = %#v", path, tree)}
	}
	return all
}
