//go:build (system || invariants) && unix

package upgrade

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// fill writes one key of each kind under name, and returns a handle for checking them.
func fill(t *testing.T, n *node, name string) contents {
	t.Helper()
	for _, q := range []question{
		{Do: "put", Key: name + "/plain", Value: "old"},
		{Do: "put", Key: name + "/plain", Value: "value"},
		{Do: "brief", Key: name + "/brief", Value: "for an hour"},
		{Do: "put", Key: name + "/deleted", Value: "gone"},
		{Do: "delete", Key: name + "/deleted"},
		{Do: "replace", Key: name + "/replaced", Value: "one"},
		{Do: "replace", Key: name + "/replaced", Value: "two"},
		{Do: "beside", Key: name + "/siblings", Value: "one"},
		{Do: "beside", Key: name + "/siblings", Value: "two"},
		{Do: "update", Key: name + "/updated", Value: "a"},
		{Do: "update", Key: name + "/updated", Value: "b"},
		{Do: "count", Key: name + "/counter", Value: "request 1", Delta: 3},
		{Do: "count", Key: name + "/counter", Value: "request 1", Delta: 3},
		{Do: "count", Key: name + "/counter", Delta: -1},
		{Do: "add", Key: name + "/set", Value: "x"},
		{Do: "add", Key: name + "/set", Value: "y"},
		{Do: "remove", Key: name + "/set", Value: "x"},
		{Do: "field", Key: name + "/map", Value: "field's"},
		{Do: "put", Key: name + "/large", Value: strings.Repeat("large ", 20_000)},
	} {
		n.must(t, q)
	}
	return contents{name}
}

// contents are what fill has written under a name.
type contents struct{ name string }

// check reads every key that fill wrote through n, and verifies its value.
func (c contents) check(t *testing.T, n *node) {
	t.Helper()
	values := func(do, key string) []string { return n.must(t, question{Do: do, Key: c.name + key}).Values }
	require.Equal(t, []string{"value"}, values("get", "/plain"))
	require.Equal(t, []string{"for an hour"}, values("get", "/brief"))
	require.True(t, n.must(t, question{Do: "get", Key: c.name + "/deleted"}).NotFound)
	require.Equal(t, []string{"two"}, values("get", "/replaced"))
	require.Equal(t, []string{"one", "two"}, values("get", "/siblings"))
	require.Equal(t, []string{"a b"}, values("get", "/updated"))
	require.Equal(t, int64(2), n.must(t, question{Do: "counted", Key: c.name + "/counter"}).Count)
	require.Equal(t, []string{"y"}, values("elements", "/set"))
	require.Equal(t, []string{"field's"}, values("fielded", "/map"))
	require.Equal(t, []string{strings.Repeat("large ", 20_000)}, values("get", "/large"))
	scanned := values("scan", "")
	for _, key := range []string{"/plain", "/brief", "/replaced", "/updated", "/counter", "/set", "/map", "/large"} {
		require.True(t, slices.Contains(scanned, c.name+key), "a scan has %s", key)
	}
	require.False(t, slices.Contains(scanned, c.name+"/deleted"))
}

// A spread is a list of enough keys that every member owns some and, in a large enough cluster, not all.
type spread []string

func newSpread(name string) (s spread) {
	for i := range 40 {
		s = append(s, fmt.Sprint(name, "/", i))
	}
	return s
}

// put writes the value under all keys; "" deletes them.
func (s spread) put(t *testing.T, n *node, value string) {
	t.Helper()
	do := "put"
	if value == "" {
		do = "delete"
	}
	for _, key := range s {
		n.must(t, question{Do: do, Key: key, Value: value})
	}
}

func (s spread) check(t *testing.T, n *node, value string) {
	t.Helper()
	for _, key := range s {
		require.Equal(t, value, strings.Join(n.must(t, question{Do: "get", Key: key}).Values, " "), "%s at %s", key, n.ID)
	}
}

// checkShare requires that n owns some of the keys and stores those locally. It triggers no read repair.
func (s spread) checkShare(t *testing.T, n *node) {
	t.Helper()
	var states []string
	for _, key := range s {
		states = append(states, n.must(t, question{Do: "copy", Key: key, Value: n.ID}).Values...)
	}
	require.Equal(t, []string{"value"}, slices.Compact(states), "the copies of %s", n.ID)
}
