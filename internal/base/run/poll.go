package run

import (
	"context"
	"fmt"
	"time"
)

// Poll calls check twice a second until check returns a non-nil failed error or a nil waiting error. If ctx ends
// first, Poll's error includes the last waiting error.
func Poll(ctx context.Context, check func() (notReady, fatal error)) error {
	var last error
	for {
		notReady, fatal := check()
		if ctx.Err() == nil {
			// The result counts only if ctx did not interrupt the check.
			if fatal != nil || notReady == nil {
				return fatal
			}
			last = notReady
		}
		if err := Pause(ctx, 500*time.Millisecond); err != nil && last != nil {
			return fmt.Errorf("%w; %w", last, err)
		} else if err != nil {
			return err
		}
	}
}
