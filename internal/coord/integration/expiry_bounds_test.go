//go:build system || invariants

package integration_test

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	nodestore "example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// Version 0.11.0 saves and sends bounds, within which it takes all values to have expired. They must have no effect.

func encodeWords(words ...uint64) (b []byte) {
	for _, w := range words {
		b = binary.LittleEndian.AppendUint64(b, w)
	}
	return b
}

// expiryBound encodes a bound that includes all earlier values with a TTL of an hour.
func expiryBound() []byte {
	stamp := vclock.NewStamp(time.Now())
	deadline := time.Now().Add(2 * time.Hour).UnixMilli()
	return encodeWords(stamp, uint64(deadline), 0)
}

func TestSimSavedExpiryBoundsEndNoValue(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "key", "value", anHour)
		time.Sleep(5 * time.Second)
		for i := range c.Nodes() {
			require.NoError(t, probe.Store(db(c, i)).Keys.Set(nodestore.BytesKeyUpdate("clock/expired", expiryBound())))
		}
		stepClocksDuringRestart(c, 0)
		for i := range c.Nodes() {
			get(t, db(c, i), "key", "value")
		}
	})
}

// clockReplies receives the reply to a request for the time, which is empty if the request fails.
type clockReplies chan []byte

func (r clockReplies) Complete(_ uint64, reply []byte, _ error) { r <- slices.Clone(reply) }

func TestSimReceivedExpiryBoundsEndNoValue(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "key", "value", anHour)
		time.Sleep(5 * time.Second)
		sender := probe.Store(db(c, 0))
		receiver := probe.Cluster(db(c, 0)).View().Node(probe.UID(db(c, 1))).Peer
		ask := func(form uint64, bounds []byte) []byte {
			request := encodeWords(sender.Self.UID, sender.Self.Actor, sender.Clock.MinStampAfterRestart(), form)
			replies := make(clockReplies, 1)
			require.NoError(t, receiver.Call(replica.OpClock, time.Now().Add(time.Second), request, bounds, replies, 0))
			return <-replies
		}
		for _, form := range []uint64{1, 2} {
			usual := ask(form, nil)
			reply := ask(form, slices.Concat(encodeWords(1), expiryBound()))
			require.GreaterOrEqual(t, len(reply), 40)
			require.Len(t, reply, len(usual))
			// Version 0.11.0 would expect bounds in the reply if bit 1 of this field were set.
			require.Equal(t, encodeWords(1), reply[24:32])
		}
		for i := range c.Nodes() {
			get(t, db(c, i), "key", "value")
		}
	})
}
