package resp

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func startRedis(t *testing.T) *wire { return startProgram(t, "redis-server") }

// startProgram starts redis-server or valkey-server.
func startProgram(t *testing.T, program string) *wire {
	need(t, program, "--version")
	dir, err := os.MkdirTemp("", "redis") // t.TempDir may be too long for a socket
	require.NoError(t, err)
	socket := filepath.Join(dir, "socket")
	cmd := exec.CommandContext(t.Context(), program, "--port", "0", "--unixsocket", socket, "--dir", dir, "--save", "")
	cmd.Env = append(os.Environ(), "LC_ALL=C") // by which scripts compare strings
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Wait()
		os.RemoveAll(dir)
	})
	var c net.Conn
	eventually(t, func() bool {
		c, err = net.Dial("unix", socket)
		return err == nil
	})
	return newWire(t, c)
}

// normal takes from a reply what may differ: the order of sets and keys, and the time that passed.
func normal(line, reply string) string {
	if code, _, _ := strings.Cut(reply, " "); strings.Contains(reply, "script") && code[0] == '-' {
		return code // the interpreters have other words
	}
	switch strings.Fields(line)[0] {
	case "SMEMBERS", "SUNION", "SINTER", "SDIFF", "KEYS", "SCAN":
		return strings.Join(slices.Sorted(strings.SplitSeq(reply, " ")), " ")
	case "TTL", "EXPIRETIME":
		if n, _ := strconv.ParseInt(reply[1:], 10, 64); n > 0 {
			return fmt.Sprint((n+500)/1000, "k")
		}
	}
	return reply
}

// randomCommands come in runs of one kind, which a pipeline combines.
func randomCommands(n int) (lines []string) {
	forms := strings.Split("GET K;SET K N;SET K x;SET K N EX N000;INCR K;INCRBY K N;INCRBY K -N;DECR K;SADD K N N;SREM K N N;SMEMBERS K;"+
		"DEL K;DEL K K;EXPIRE K N000;EXPIRE K N000 nx;PERSIST K;TTL K;TYPE K;MGET K K;MSET K N K N;"+
		"SET K N NX;SET K N XX GET;SET K N KEEPTTL;SETNX K N;GETSET K N;GETDEL K;GETEX K EX N000;GETEX K PERSIST;APPEND K N", ";")
	random := rand.New(rand.NewPCG(1, 2))
	for len(lines) < n {
		name, args, _ := strings.Cut(forms[random.IntN(len(forms))], " ")
		for range 1 + random.IntN(4) {
			line := name + " " + strings.Map(func(r rune) rune {
				if first, varies := map[rune]rune{'K': 'a', 'N': '0'}[r]; varies {
					return first + random.Int32N(3)
				}
				return r
			}, args)
			lines = append(lines, line)
		}
	}
	return lines
}

// randomTransactions put such commands, for one key, in transactions and scripts.
func randomTransactions(n int) (lines []string) {
	commands := slices.DeleteFunc(randomCommands(20*n), func(line string) bool { return strings.HasPrefix(line, "TTL") || strings.HasPrefix(line, "SMEMBERS") })
	for i := range commands {
		commands[i] = strings.NewReplacer(" b", " a", " c", " a").Replace(commands[i])
	}
	for i := range n {
		var some, calls []string
		for j := range 4 {
			some = append(some, commands[i+j*(n+1)])
			calls = append(calls, "redis.pcall('"+strings.ReplaceAll(some[j], " ", "','")+"')")
		}
		if i%2 == 0 {
			lines = slices.Concat(lines, []string{"MULTI"}, some, []string{"EXEC", "TTL a"})
		} else {
			lines = append(lines, eval("return {"+strings.Join(calls, ",")+"}", "1 a"), "TTL a")
		}
	}
	return lines
}

// eval makes the line of a script. rest has the number of keys, the keys and the arguments.
func eval(source, rest string) string {
	return "EVAL " + strings.ReplaceAll(strconv.Quote(source), " ", `\x20`) + " " + rest
}

func TestScriptsAnswerAsInRedis(t *testing.T) {
	sources, err := os.ReadFile("testdata/scripts")
	require.NoError(t, err)
	theirs, ours := startRedis(t), dial(t, single(t, nil).Addr())
	for _, protocol := range []string{"2", "3"} {
		theirs.do("HELLO " + protocol)
		ours.do("HELLO " + protocol)
		for source := range strings.Lines(string(sources)) {
			lines := []string{"SET k 5", eval(source, "1 k 10 word"), "GET k", "TTL k"}
			want, got := theirs.pipe(lines...), ours.pipe(lines...)
			for i, line := range lines {
				assert.Equal(t, normal(line, want[i]), normal(line, got[i]), "%s\n%s\n%s", source, want[i], got[i])
			}
		}
	}
}

func TestInlineCommandsAreSplitAsByRedis(t *testing.T) {
	theirs, addr := startRedis(t), single(t, nil).Addr()
	pieces := []string{" ", " ", "\t", "\v", "a", "é", `"`, `'`, `\`, `\"`, `\'`, `\x4a`, `\x4`, `\n`, `\a`, `\q`, `"b c"`, `'d e'`}
	random := rand.New(rand.NewPCG(1, 2))
	ours, server := dial(t, addr), theirs.RemoteAddr().String()
	for range 500 {
		line := "ECHO "
		for range 1 + random.IntN(5) {
			line += pieces[random.IntN(len(pieces))]
		}
		theirs.Write([]byte(line + "\r\n"))
		ours.Write([]byte(line + "\r\n"))
		want := theirs.reply()
		require.Equal(t, want, ours.reply(), "%q", line)
		if strings.Contains(want, "Protocol error") {
			theirs.Close()
			ours.Close()
			c, err := net.Dial("unix", server)
			require.NoError(t, err)
			theirs, ours = newWire(t, c), dial(t, addr)
		}
	}
}

func TestRepliesAreThoseOfRedis(t *testing.T) {
	script, err := os.ReadFile("testdata/commands")
	require.NoError(t, err)
	lines := strings.FieldsFunc(string(script), func(r rune) bool { return r == ';' || r == '\n' })
	lines = slices.Concat(lines, []string{"DEL a"}, randomCommands(1500), randomTransactions(150))
	compare := func(t *testing.T, s *Server, protocol string, depth int) {
		theirs, ours := startRedis(t), dial(t, s.Addr())
		require.Equal(t, theirs.do("HELLO " + protocol)[:3], ours.do("HELLO " + protocol)[:3])
		for part := range slices.Chunk(lines, depth) {
			want, got := theirs.pipe(part...), ours.pipe(part...)
			for i, line := range part {
				require.Equal(t, normal(line, want[i]), normal(line, got[i]), "%q", part[max(i-10, 0):i+1])
			}
		}
	}
	t.Run("one by one", func(t *testing.T) { compare(t, single(t, nil), "2", 1) })
	t.Run("short pipelines in RESP3", func(t *testing.T) { compare(t, single(t, nil), "3", 3) })
	t.Run("long pipelines to a cluster", func(t *testing.T) { compare(t, startCluster(t, 3, nil)[0], "2", 500) })
	t.Run("a node whose write level takes no ballots", func(t *testing.T) {
		compare(t, single(t, &Options{Write: kvstore.LocalOne}), "2", 3)
	})
	t.Run("a node that keeps siblings", func(t *testing.T) {
		compare(t, listen(t, openNode(t, kvstore.Options{Conflicts: kvstore.KeepSiblings}), nil), "2", 3)
	})
}
