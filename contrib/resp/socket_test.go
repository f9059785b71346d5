//go:build unix

package resp

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestRepliesGoOnWhereADirectWriteHasStopped sends more than the sockets hold before it reads a reply.
func TestRepliesGoOnWhereADirectWriteHasStopped(t *testing.T) {
	s := single(t, nil)
	w := dial(t, s.Addr())
	require.Equal(t, "+PONG", w.do("PING"))
	require.NotNil(t, s.connections()[0].direct)

	text := strings.Join(numbered("%07d", 1<<17), ",")
	replies := w.pipe(slices.Repeat([]string{"ECHO " + text}, 20)...)
	require.True(t, slices.Equal(replies, slices.Repeat([]string{"$" + text}, 20)), "%.20q", replies)
}
