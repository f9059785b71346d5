package archiver

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
)

func TestAFailedRequestEndsOnlyItsOwnShare(t *testing.T) {
	for failure, othersGoOn := range map[error]bool{new(archive.BucketError): true, errs.Corrupt: false} {
		synctest.Test(t, func(t *testing.T) {
			loaded := false
			err := loadConcurrently(t.Context(), [][]uint32{{0}, {1}}, func(ctx context.Context, share []uint32) error {
				if share[0] == 0 {
					return failure
				}
				err := run.Pause(ctx, time.Minute)
				loaded = err == nil
				return err
			})
			require.ErrorIs(t, err, failure)
			require.Equal(t, othersGoOn, loaded)
		})
	}
}

func TestLoadersFitIntoMemory(t *testing.T) {
	const mib = 1 << 20
	require.Equal(t, 2, loaderConcurrency(1, 4*mib, 0))
	require.Equal(t, 8, loaderConcurrency(8, 1024*mib, 20*mib))
	require.Equal(t, 16, loaderConcurrency(64, 1024*mib, 20*mib))
	require.Equal(t, 2, loaderConcurrency(64, 1024*mib, 500*mib))
	require.Equal(t, 1, loaderConcurrency(64, 256*mib, 500*mib))
}
