package main

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// A callRecorder describes the last call by its method and its level, as in "get-one".
type callRecorder struct {
	kvstore.KV
	last string
}

func (r *callRecorder) Get(_ context.Context, _ string, opts ...kvstore.GetOption) (item kvstore.Item, err error) {
	r.last = fmt.Sprintf("get-%v", opts[0])
	return item, nil
}

func (r *callRecorder) Put(_ context.Context, _ string, _ []byte, opts ...kvstore.PutOption) (v kvstore.Version, err error) {
	r.last = fmt.Sprintf("put-%v", opts[0])
	return v, nil
}

func TestLevelWorkloadsMatchTheirNames(t *testing.T) {
	require.Len(t, suites["levels"].workloads, 8)
	for _, w := range suites["levels"].workloads {
		var r callRecorder
		var err error
		if w.Gets > 0 {
			_, err = kvStore{&r}.get(t.Context(), "key", w.Level)
		} else {
			err = kvStore{&r}.put(t.Context(), "key", nil, w.Level)
		}
		require.NoError(t, err)
		require.Equal(t, w.name, strings.ToLower(r.last))
	}
}

func TestSystemsWithoutALevelAreLeftOut(t *testing.T) {
	o := options{systems: "kvstore,http"}
	for l, want := range map[level][]string{one: {"kvstore", "http"}, allReplicas: {"kvstore"}, linearizable: {"kvstore"}} {
		require.Equal(t, want, suites["levels"].systemsOf(o, workload{mix: mix{Level: l}}))
	}
}
