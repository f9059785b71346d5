package run

import (
	"context"
	"fmt"
	"time"
)

// Poll looks twice a second until nothing is left to wait for, or a look fails. If ctx ends first,
// the error has the last reason to wait.
func Poll(ctx context.Context, check func() (waiting, failed error)) error {
	var last error
	for {
		waiting, failed := check()
		if ctx.Err() == nil { // else the look was cut short, and tells nothing
			if failed != nil || waiting == nil {
				return failed
			}
			last = waiting
		}
		if err := Pause(ctx, 500*time.Millisecond); err != nil && last != nil {
			return fmt.Errorf("%w; %w", last, err)
		} else if err != nil {
			return err
		}
	}
}
