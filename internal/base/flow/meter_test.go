package flow

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestImpatientTimeoutsProlongNoLimitForPatientCallers(t *testing.T) {
	const patient, impatient = 2 * time.Second, 300 * ms
	var m Meter
	now := time.Second
	keepTimingOut := func(waited, lasts time.Duration) Reading {
		for range lasts / time.Second {
			now += time.Second
			m.RecordTimeout(now, waited)
		}
		return m.Read(now, 0)
	}

	m.RecordTimeout(now, patient)
	require.True(t, keepTimingOut(impatient, forgetAfter/2).isOverloadedFor(patient))

	r := keepTimingOut(impatient, forgetAfter)
	require.False(t, r.isOverloadedFor(patient))
	require.True(t, r.isOverloadedFor(impatient))
}

func TestSimilarTimeoutProlongsTheLimit(t *testing.T) {
	var m Meter
	m.RecordTimeout(time.Second, 2*time.Second)
	m.RecordTimeout(forgetAfter, 1900*ms)
	require.True(t, m.Read(forgetAfter+5*time.Second, 0).isOverloadedFor(2*time.Second))
}
