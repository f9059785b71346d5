package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/contrib/resp"
)

func TestPipelinesShareOnlyTheCommonKey(t *testing.T) {
	for name, keys := range map[string]int{"pipeline-10": 20, "pipeline-common-10": 19} {
		t.Run(name, func(t *testing.T) {
			db, err := kvstore.Open("", nil)
			require.NoError(t, err)
			defer db.Close()
			server, err := resp.Listen("127.0.0.1:0", db, nil)
			require.NoError(t, err)
			defer server.Close()
			s := newPlainRedis(nodeConfig{Deadline: time.Minute}, []string{server.Addr()}, false)
			defer s.clients[0].Close()

			w := callWorkloadNamed(name)
			for range 2 {
				call, err := w.caller(t.Context(), w.data.newFixture(s, plainKeys, 100))
				require.NoError(t, err)
				require.NoError(t, call(t.Context()))
			}
			require.Len(t, trial{T: t, db: db}.items(), keys)
		})
	}
}
