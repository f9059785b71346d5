package advicetest

import (
	"slices"
	"strings"
	"testing"
	"time"

	"example.com/kvstore/internal/test/effort"
)

// A row is one way into a bad state, and one way out of it.
type row struct {
	name  string
	cause func(*world)
	// says are parts of what the nodes or the failed calls must then say. Each is in one piece of advice at most.
	says []string
	// remedy does what they say. It calls mayLose for the writes that the message gives up.
	remedy func(*world)
}

var table = slices.Concat(memberRows, machineRows, ownerRows, foundingRows, settingRows, archiveRows, restoreRows, directoryRows, copyRows)

// After each remedy, all nodes that run are the healthy members of one cluster, and have no advice. That cluster, and
// its archive if it keeps one, have every acknowledged write that the message has not given up.
func TestAdviceWorksWhenFollowed(t *testing.T) {
	effort.Long(t)
	if testing.Short() {
		t.Skip("a simulation")
	}
	for _, r := range table {
		t.Run(r.name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				r.cause(w)
				w.hear(r.says...)
				r.remedy(w)
				w.await("a cluster without advice", w.serves)
				w.audit()
			})
		})
	}
}

// hear listens until all the parts have been said.
func (w *world) hear(parts ...string) {
	w.T.Helper()
	w.await(strings.Join(parts, " | "), func() bool {
		for _, n := range w.Running() {
			s := w.status(n)
			w.note(s.Advice)
			if s.Change != nil {
				w.note(s.Change.Waiting)
			}
		}
		return !slices.ContainsFunc(parts, func(part string) bool { return w.said(part) == "" })
	})
}

func (w *world) note(message string) {
	if message != "" && !slices.Contains(w.heard, message) {
		w.heard = append(w.heard, message)
	}
}

// fails notes the error of a call that must not succeed.
func (w *world) fails(err error) {
	w.T.Helper()
	w.Error(err)
	w.note(err.Error())
}

// said gives the latest message that has a part, or "".
func (w *world) said(part string) string {
	for _, message := range slices.Backward(w.heard) {
		if strings.Contains(message, part) {
			return message
		}
	}
	return ""
}

// obey runs the first command that a message names, with the arguments that it has there.
func (w *world) obey(part string) {
	w.True(w.follow(w.Running()[0], w.said(part), 0), "the message names no command")
}

// await asks less often the longer it takes, since a status costs more than the seconds between two.
func (w *world) await(what string, done func() bool) {
	w.T.Helper()
	for began := time.Now(); !done(); time.Sleep(max(time.Since(began)/5, 500*time.Millisecond)) {
		if time.Since(began) > 3*time.Minute {
			for _, n := range w.Running() {
				w.T.Logf("%vhealth: %v", w.status(n), n.DB().Health(w.ctx))
			}
			w.T.Fatalf("waiting in vain for: %s\nheard:\n%s", what, strings.Join(w.heard, "\n"))
		}
	}
}

// wait is the remedy that takes only patience.
func wait(*world) {}
