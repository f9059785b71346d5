package inspect

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/monitor/condition"
)

func FuzzRelayedProblems(f *testing.F) {
	f.Add([]byte(`[{"Name":"clock","Message":"this node is late","Advice":"set it","Level":"ERROR","Urgency":0}]`))
	f.Add([]byte(`[null,{"Urgency":200}]`))
	f.Add([]byte(`[{`))
	f.Fuzz(func(t *testing.T, encoded []byte) {
		all := decodeRelayedProblems("n2", encoded)
		require.LessOrEqual(t, len(all), maxRelayedProblems)
		for _, c := range all {
			require.Equal(t, "n2", c.Member)
			require.NotEqual(t, condition.Alerting, c.Urgency)
			require.ErrorContains(t, c.Advice, "n2 reports")
		}
	})
}
