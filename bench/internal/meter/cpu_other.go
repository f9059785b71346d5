//go:build !unix

package meter

import "time"

// CPU is not measured on this system.
func (Process) CPU() time.Duration { return 0 }
