package topology

import "os"

// torture runs the long versions of the tests.
var torture = os.Getenv("KVSTORE_TORTURE") == "1"

// thorough runs the versions that CI runs, at least.
var thorough = torture || os.Getenv("KVSTORE_THOROUGH") != ""
