package cluster

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/store/clock"
)

func TestWhichRequestsAnswerAStepInquiry(t *testing.T) {
	now := time.Unix(1e9, 0)
	for _, test := range []struct {
		name       string
		age, step  time.Duration // of the request, and of the clock since the request
		isReopened bool
		want       bool
	}{
		{name: "sent after the step", age: time.Second, want: true},
		{name: "sent before a slight correction", age: time.Second, step: 250 * time.Millisecond, want: true},
		{name: "sent before a step ahead", age: time.Second, step: 251 * time.Millisecond},
		{name: "sent before a step back", age: time.Second, step: -time.Hour},
		{name: "sent before others followed", age: time.Second, isReopened: true},
		{name: "sent for this inquiry", isReopened: true, want: true},
		{name: "sent after yet another step", age: -time.Second, step: -time.Hour, want: true},
	} {
		q := stepInquiry{began: clock.MajorityTime{Time: now, At: now}, tolerance: 250 * time.Millisecond, isReopened: test.isReopened}
		sent := clock.MajorityTime{Time: now.Add(-test.age - test.step), At: now.Add(-test.age)}
		require.Equal(t, test.want, q.isAnsweredBy(sent), test.name)
	}
}

func TestClockStepSpans(t *testing.T) {
	for expiry, want := range map[int64]bool{0: false, -150: false, 100: false, 101: true, 200: true, 201: false} {
		require.Equal(t, want, ClockStep{100, 200}.Spans(expiry), expiry)
		require.False(t, ClockStep{}.Spans(expiry), expiry)
	}
}
