//go:build system || invariants

package advicetest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
)

// rollPause is for how long after a start the nodes take a difference for a rolling change.
const rollPause = 5 * time.Minute

const oldToken, newToken = "a token that is long enough", "another token that is long enough"

var setupRows = []row{
	ignoredVariable("KVSTORE_DRAIN", "5s", "since only 'kvctl serve' reads it"),
	{
		name: "a standby has other settings",
		cause: func(w *world) {
			w.setAll(withOwners)
			w.setAll(withSecrets)
			w.formArchived(0, 1, 2)
			o := &w.settings[3]
			o.MaxRequest, o.MaxClockOffset, o.Conflicts = time.Minute, time.Second, kvstore.KeepSiblings
			o.AdminToken, o.Archive = newToken, &kvstore.Archive{Bucket: w.bucket, Keys: otherKeys}
			w.join(3)
			w.idle(rollPause)
		},
		says: []string{"restart those where it is wrong"},
		remedy: func(w *world) {
			advice := w.status(w.Node(0)).Advice
			for _, setting := range []string{"--max-request", "--max-clock-offset", "--conflicts", "the admin token", "the archive's key"} {
				w.Contains(advice, setting+" is not the same at n3 as at n0;")
			}
			odd := w.namedBy(0, "--max-request is not the same at %s as")[0]
			o := &w.settings[odd]
			o.MaxRequest, o.MaxClockOffset, o.Conflicts = 0, 0, kvstore.LastWriterWins
			o.AdminToken, o.Archive = oldToken, w.settings[0].Archive
			w.roll(odd)
			w.idle(rollPause) // until then, the restart alone silences the advice
		},
	},
	{
		name: "the only seed has left",
		cause: func(w *world) {
			w.form(0)
			w.join(1, 2)
			w.writeThrough(1, 2)
			w.NoError(w.Node(0).DB().Leave(w.ctx))
			w.lose(0)
			w.await("no advice while the seeds may be rolled out", w.serves)
			w.idle(rollPause)
		},
		says: []string{"to addresses of present members"},
		remedy: func(w *world) {
			w.seeds(1, 2)
			w.roll(1, 2)
			w.join(3)
			w.idle(rollPause)
		},
		forAll: true,
	},
	{
		name:  "three zones are given as data centres",
		cause: formInThreeCentres,
		says:  []string{"if they are meant as zones"},
		remedy: func(w *world) {
			w.Contains(w.said("meant as zones"), `outside "centre0"`)
			for i := 1; i < 3; i++ {
				w.NoError(w.Node(i).DB().Leave(w.ctx))
				w.settings[i].DataCenter, w.settings[i].Zone = "centre0", fmt.Sprint("zone", i)
				w.lose(i)
				w.join(i)
			}
			w.Zero(w.status(w.Node(0)).MissingReplicas)
		},
	},
}

func withSecrets(o *kvstore.Options) { o.ClusterKey, o.AdminToken = slices.Clone(keys[0]), oldToken }

func formInThreeCentres(w *world) {
	for i := range 3 {
		w.settings[i].DataCenter = fmt.Sprint("centre", i)
	}
	w.form(0, 1, 2)
}

// idle lets some more than a time pass without writes, which would only cost.
func (w *world) idle(d time.Duration) {
	w.writeThrough()
	time.Sleep(d + 15*time.Second)
}

func TestNoAdviceForSettingsThatMayDiffer(t *testing.T) {
	effort.SkipInQuickRun(t)
	inWorld(t, func(w *world) {
		w.setAll(withSecrets)
		w.archiveTo(w.bucket)
		w.settings[0].Conflicts = kvstore.MergeFunc(func(a, _ []byte) []byte { return a })
		second := &w.settings[1]
		second.Conflicts = kvstore.KeepSiblings
		second.AdminToken, second.SecondAdminToken = newToken, oldToken+"\n"
		second.Archive.Keys = slices.Concat(keys, otherKeys)
		w.begin(0, 1)
		w.idle(rollPause)
		w.Empty(w.status(w.Node(0)).Advice, "secrets are being replaced")

		second.MaxRequest = time.Minute
		w.roll(1)
		w.idle(rollPause - time.Minute)
		w.Empty(w.status(w.Node(0)).Advice, "a rolling change may be under way")
		w.idle(time.Minute)
		w.Contains(w.status(w.Node(0)).Advice, "--max-request is not the same")
	})
}
