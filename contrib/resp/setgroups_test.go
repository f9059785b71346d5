package resp

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
)

func TestWaitingAdditionsAndRemovalsRunAsOneGroup(t *testing.T) {
	tooLong := strings.Repeat("x", crdt.MaxNameBytes+1)
	for _, c := range []struct{ name, before, commands, replies, members, ttl string }{
		{"different elements", "SADD k a b", "SREM k a x,SADD k b c,SREM k a", ":1,:1,:0", "*2 $b $c", ":100"},
		{"same element", "SADD k a b", "SREM k c,SADD k c c", ":1,:1", "*2 $a $b", ":100"},
		{"last element replaced", "SADD k a", "SREM k a,SADD k b", ":1,:1", "*1 $b", ":100"},
		{"emptied", "SADD k a", "SADD k b,SREM k a b", ":1,:2", "*0", ":-2"},
		{"created", "DEL k", "SREM k a,SADD k a b", ":1,:2", "*1 $b", ":-1"},
		{"created and emptied", "DEL k", "SREM k a,SADD k a", ":1,:1", "*0", ":-2"},
		{"one is refused", "SADD k a b", "SREM k a,SADD k " + tooLong, ":1,-ERR", "*1 $b", ":100"},
	} {
		for _, level := range []kvstore.Consistency{kvstore.Quorum, kvstore.One} {
			t.Run(c.name+"/"+level.String(), func(t *testing.T) {
				inVirtualTime(t, Options{Write: level}, func(t *testing.T, s *Server, connect func() *wire) {
					w := connect()
					w.pipe(c.before, "EXPIRE k 100")
					replies := runAsOneGroup(t, s, connect, strings.Split(c.commands, ","))
					require.Equal(t, c.replies, strings.Join(replies, ","))
					require.Equal(t, c.members, w.do("SMEMBERS k"))
					require.Equal(t, c.ttl, w.do("TTL k"))
				})
			})
		}
	}
}

// runAsOneGroup sends each command on its own connection while the key k is busy, and then frees the key. It returns
// the first word of each reply.
func runAsOneGroup(t *testing.T, s *Server, connect func() *wire, commands []string) (replies []string) {
	s.keyQueues.enqueueIfBusy("k", nil)
	var clients []*wire
	for _, command := range commands {
		w := connect()
		w.Write(encode(command))
		synctest.Wait()
		clients = append(clients, w)
	}
	group := s.keyQueues.dequeueWaitersForNextWrite("k", 0)
	group[0].lead <- group
	for _, w := range clients {
		replies = append(replies, strings.Fields(w.reply())[0])
	}
	require.Len(t, group, len(commands))
	return replies
}
