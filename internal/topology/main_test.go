package topology

import (
	"example.com/kvstore/internal/test/effort"
)

// torture runs the long versions of the tests.
var torture = effort.IsTortureRun()

// thorough asks for the longer versions of the tests, as "make thorough" does.
var thorough = effort.IsThoroughRun()
