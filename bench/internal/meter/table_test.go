package meter

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTable(t *testing.T) {
	table := NewTable("name", "rate")
	require.Empty(t, table.String())
	table.Add("even", Ranged([]float64{4, 1, 2, 1234.4}))
	table.Add("alike", Ranged([]float64{0.5, 0.5}))
	table.Add("short")
	require.Equal(t, `| name  | rate          |
| ---   | ---           |
| even  | 3 (1 to 1234) |
| alike | 0.5           |
| short |               |

`, table.String())
}

func TestGroupByKeepsOrder(t *testing.T) {
	require.Equal(t, [][]int{{3, 1}, {2, 4}}, GroupBy([]int{3, 2, 1, 4}, func(n int) int { return n % 2 }))
}
