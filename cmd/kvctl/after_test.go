package main

import (
	"encoding/json"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/cursor"
)

func TestScanResumesAfterAKeyAsItIsPrinted(t *testing.T) {
	none := new(groupFlag)
	g := &groupFlag{Group: "g \"\xff", given: true}
	requireResumes := func(want, after string, afterGroup, scanned *groupFlag) {
		t.Helper()
		got, err := cursor.Decode(parseAfter(after, afterGroup, scanned))
		require.NoError(t, err)
		require.Equal(t, want, got, "--after %s", after)
	}
	for _, name := range []string{
		"plain", "\xff\x00", "a\tb", " a", `"a"`, `"`, `"a" of group "b"`, "`a`", "'a'", `{"base64":"YQ=="}`, g.Key("a"), g.Key("a") + "x",
	} {
		requireResumes(name, none.displayKey(name), none, none)
		key := g.Key(name)
		requireResumes(key, none.displayKey(key), none, none)
		requireResumes(key, g.displayKey(key), none, g)
		requireResumes(key, g.displayKey(key), g, none)
	}
	requireResumes(g.Key(""), g.displayKey(g.Key("")), none, g)

	inJSON, err := json.Marshal(keyToJSON("\xff\x00").Key)
	require.NoError(t, err)
	requireResumes("\xff\x00", string(inJSON), none, none)
	requireResumes(g.Key("\xff\x00"), string(inJSON), none, g)

	// Keys and cursors can still be given as they are.
	for _, key := range []string{"", "\xff", `"a"`, " a"} {
		requireResumes(key, key, none, none)
	}
	requireResumes(g.Key("a"), kvstore.Cursor(g.Key("a")).Text(), none, g)
}
