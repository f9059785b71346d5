package resp

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/tidwall/redcon"
	"go.uber.org/goleak"

	"example.com/kvstore"
)

// long is the timeout for every wait in these tests. It allows for a very busy machine.
const long = 2 * time.Minute

func TestMain(m *testing.M) { goleak.VerifyTestMain(m, goleak.IgnoreCurrent()) }

func openNode(t testing.TB, o kvstore.Options) *kvstore.DB {
	o.Partitions, o.MemoryBytes, o.MaxRequest = 16, 64<<20, time.Minute
	db, err := kvstore.Open("", &o)
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

func listen(t testing.TB, db *kvstore.DB, o *Options) *Server {
	s, err := Listen("127.0.0.1:0", db, o)
	require.NoError(t, err)
	// On a busy machine, the pause detector would reject writes as late. That rule is tested in virtual time.
	s.pauses.Stop()
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s
}

func single(t testing.TB, o *Options) *Server { return listen(t, openNode(t, kvstore.Options{}), o) }

func startCluster(t testing.TB, n int, o *Options) (servers []*Server) {
	var seeds []string
	for i := range n {
		db := openNode(t, kvstore.Options{NodeID: fmt.Sprint("n", i), Listen: "127.0.0.1:0", Seeds: seeds})
		servers = append(servers, listen(t, db, o))
		require.NoError(t, db.Ready(t.Context()))
		status, err := db.Status(t.Context())
		require.NoError(t, err)
		seeds = []string{status.Members[0].Addr}
	}
	for _, s := range servers {
		eventually(t, func() bool {
			status, _ := s.db.Status(t.Context())
			return status.Change == nil && len(s.members.pollMembers(t.Context()).serving) == n
		})
	}
	return servers
}

// pin waits for a layout in which n members serve, and makes s keep it until unpin. On a busy machine a later poll
// could miss a member, which has only half a second to answer.
func pin(t testing.TB, s *Server, n int) {
	t.Helper()
	eventually(t, func() bool {
		s.members.pollMembers(t.Context())
		return changeLayout(s, func(l *slotLayout) bool {
			// Make the layout look newer than any requested poll.
			l.pollNumber = math.MaxInt64
			return len(l.serving) == n
		})
	})
}

func unpin(s *Server) {
	changeLayout(s, func(l *slotLayout) bool {
		l.pollNumber = 1
		return true
	})
}

// changeLayout edits a copy of the layout between two polls, and publishes the copy if edit returns true.
func changeLayout(s *Server, edit func(*slotLayout) bool) bool {
	s.members.pollLock <- struct{}{}
	defer func() { <-s.members.pollLock }()
	l := *s.members.latest.Load()
	keep := edit(&l)
	if keep {
		s.members.latest.Store(&l)
	}
	return keep
}

func eventually(t testing.TB, condition func() bool) {
	t.Helper()
	require.Eventually(t, condition, long, 5*time.Millisecond)
}

// need skips the test unless the given program runs successfully.
func need(t *testing.T, program string, args ...string) {
	err := exec.Command(program, args...).Run()
	if err != nil && os.Getenv("CI") == "" {
		t.Skipf("%s: %v", program, err)
	}
	require.NoError(t, err)
}

func runProgram(t *testing.T, input, program string, args ...string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), long)
	defer cancel()
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	return string(out)
}

// A wire is a raw test client that shows replies as the server sent them.
type wire struct {
	net.Conn
	in *bufio.Reader
}

func newWire(t testing.TB, c net.Conn) *wire {
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(long))
	return &wire{c, bufio.NewReader(c)}
}

func dial(t testing.TB, addr string) *wire {
	c, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	return newWire(t, c)
}

// encode encodes each line as a command. Words may be quoted as in Go.
func encode(lines ...string) (b []byte) {
	for _, line := range lines {
		words := strings.Fields(line)
		for i, w := range words {
			if plain, err := strconv.Unquote(w); err == nil {
				words[i] = plain
			}
		}
		b = redcon.AppendAny(b, words)
	}
	return b
}

// reply reads one reply and returns it in a form such as "*2 $a :1", or returns "closed".
func (w *wire) reply() string {
	line, err := w.in.ReadString('\n')
	if os.IsTimeout(err) {
		return "silent"
	} else if err != nil {
		return "closed"
	}
	line = strings.TrimSuffix(line, "\r\n")
	switch n, _ := strconv.Atoi(line[1:]); {
	case n < 0 && line[0] == '$':
		return "nil"
	case line[0] == '$' || line[0] == '=':
		body := make([]byte, n+2)
		io.ReadFull(w.in, body)
		return line[:1] + string(body[:n])
	case line[0] == '%':
		n *= 2
		fallthrough
	case line[0] == '*' || line[0] == '~':
		for range n {
			line += " " + w.reply()
		}
	}
	return line
}

// pipe sends all commands before it reads a reply.
func (w *wire) pipe(lines ...string) (replies []string) {
	w.Write(encode(lines...))
	for range lines {
		replies = append(replies, w.reply())
	}
	return replies
}

func (w *wire) do(line string) string { return w.pipe(line)[0] }

func numbered(format string, n int) (all []string) {
	for i := range n {
		all = append(all, fmt.Sprintf(format, i))
	}
	return all
}
