package erase

import (
	"testing"

	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

func FuzzMessages(f *testing.F) {
	f.Add([]byte(`{"Job":1,"Stage":4,"Cutoff":7}`))
	f.Add([]byte(`{"Stage":5}`))
	f.Add([]byte(`{"Stage":-1}`))
	f.Add(append(new(replica.Reply).AppendHead(nil), `{"Finished":true,"Done":1}`...))
	f.Fuzz(func(_ *testing.T, b []byte) {
		if q, ok := decodeRequest(b); ok {
			_ = stages[q.Stage]
		}
		_, _ = cluster.DecodeJSONReply[stageReport](b)
	})
}
