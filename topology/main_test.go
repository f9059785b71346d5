package topology

import (
	"example.com/kvstore/internal/test/effort"
)

// torture runs the long versions of the tests.
var torture = effort.Torture()

// thorough runs the versions that CI runs, at least.
var thorough = effort.Thorough()
