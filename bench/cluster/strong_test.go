package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestStrongSuites(t *testing.T) {
	t.Parallel()
	for name, args := range map[string][]string{
		"strong":         {"-systems", "kvstore"},
		"strong-failure": {"-systems", "kvstore", "-workloads", "kill", "-warm", "400ms"},
		"light":          {},
		"levels":         {"-workloads", "get-all,get-strong,put-strong"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			results, err := brief(t, t.TempDir(), append(args, "-suite", name)...)
			require.NoError(t, err)
			require.NotEmpty(t, results)
			for _, r := range results {
				require.NotZero(t, r.OpsPerSecond, r.Workload)
				require.Zero(t, r.Errors, r.AnError)
			}
		})
	}
}
