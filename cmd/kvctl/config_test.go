package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestClientPortsLeaveLoopbackOnlyWithCredentials(t *testing.T) {
	load := func(args string) error {
		var c config
		flags := c.flags()
		require.NoError(t, flags.Parse(strings.Fields("--dir d "+args)))
		return c.load(flags)
	}
	for _, port := range []string{"--http :80", "--redis 0.0.0.0:1", "--http [::]:1", "--redis kv.example:1"} {
		require.ErrorContains(t, load(port+" --cluster-key k"), "not on loopback")
		require.ErrorContains(t, load(port+" --cluster-key k --token k"), "must differ")
		require.NoError(t, load(port+" --token t"))
	}
}

func TestOnlyASeedExpectsTheOthers(t *testing.T) {
	for seeds, want := range map[string]int{"localhost:1 b:1 c:1 c:1": 3, "b:1 c:1": 0, "127.0.0.1:1 dns://b:1": 0, "": 0} {
		require.Equal(t, want, expected(&kvstore.Options{Listen: "127.0.0.1:1", Seeds: strings.Fields(seeds)}), seeds)
	}
}

func TestAdviceNamesFlags(t *testing.T) {
	require.Equal(t, `/a/Zone has "Seeds"; set --replicas or --cluster-key`, inFlagWords(`/a/Zone has "Seeds"; set Options.N or ClusterKey`))
}
