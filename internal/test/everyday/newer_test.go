//go:build system || invariants

package everyday

import "example.com/kvstore"

// The comparison of releases leaves this file out if one of them is 0.5.0, which lacks these names.
func init() {
	keysOnly = []kvstore.ScanOption{kvstore.KeysOnly}
}
