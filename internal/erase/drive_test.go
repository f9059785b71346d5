package erase

import (
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

func TestOnlyAMemberThatDoesNoWorkIsStalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &erasureCoordinator{eraser: &Eraser{life: &run.Lifecycle{}}}
		j := &localErasureJob{eraser: c.eraser, expires: time.Now().Add(24 * time.Hour)}
		var member memberProgress
		pollForAnHour := func(step func()) (err error) {
			for i := 0; i < 60 && err == nil; i++ {
				time.Sleep(time.Minute)
				step()
				body, _ := json.Marshal(j.report)
				err = c.recordMemberReply(&member, cluster.Answer{Body: append(new(replica.Reply).AppendHead(nil), body...)})
			}
			return err
		}
		require.NoError(t, pollForAnHour(func() { j.setProgress(0.5, "") }))
		require.ErrorIs(t, pollForAnHour(func() {}), errs.NotReady)
		require.ErrorIs(t, pollForAnHour(func() { j.setProgress(0.5, "the archive") }), errs.NotReady)
	})
}
