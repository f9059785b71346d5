package lsm

import (
	"crypto/rand"
	"encoding/binary"
	"time"
)

// Put can overwrite a record whose timestamp is up to maxOffset in the future. That is effectively no limit, since
// a standalone tree cannot tell whether its own clock is right.
const maxOffset = 100 * 365 * 24 * time.Hour

// stoppedTimer returns a stopped timer that runs f after it is Reset. Unlike a timer with a distant deadline, it
// does not make simulated time jump ahead.
func stoppedTimer(f func()) *time.Timer {
	t := time.AfterFunc(time.Hour, f)
	t.Stop()
	return t
}

// systemRandom is the default of Options.Random.
func systemRandom() uint64 {
	var b [8]byte
	rand.Read(b[:]) // never fails
	return binary.LittleEndian.Uint64(b[:])
}
