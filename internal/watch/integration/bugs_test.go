//go:build system || invariants

package integration_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/defences"
)

// TestSeededBugs: without any one of the rules, the proof check finds a fault.
func TestSeededBugs(t *testing.T) {
	for _, trap := range traps {
		for _, name := range trap.needs {
			t.Run(name, func(t *testing.T) {
				if defences.Switch(name) == nil {
					t.Skip("go test -tags=invariants runs it: a rule is switched off")
				}
				defer defences.Off(name)()
				found := trap.run(t)
				require.NotEmpty(t, found)
				t.Log(found[0])
			})
		}
	}
}
