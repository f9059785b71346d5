package run

import (
	"context"
	"fmt"
	"time"
)

// Poll calls check twice a second while it returns a notReady error, and then returns nil. A fatal error ends the
// polling and is returned. If ctx ends first, Poll's error includes the last notReady error.
func Poll(ctx context.Context, check func() (notReady, fatal error)) error {
	var last error
	for {
		notReady, fatal := check()
		if ctx.Err() == nil {
			// ctx is still live, so an error from check is real and not caused by cancellation.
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
