package launch

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// shownLogBytes is how much of the end of a process's log a failed test shows.
const shownLogBytes = 32 << 10

var crashPattern = regexp.MustCompile(`(?m)^(panic|fatal error): .*`)

// A Process is one run of a program.
type Process struct {
	*os.Process
	In  io.WriteCloser
	Out io.Reader
	// LogFile is the path of the file that receives the standard error.
	LogFile string
	// Wait waits for the process to exit and returns its exit error. It may be called more than once.
	Wait func() error
}

// Start starts cmd and kills it when the test ends. The test fails if the program panics. A failed test prints the
// program's standard error, labeled with name.
func Start(t testing.TB, name string, cmd *exec.Cmd) *Process {
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	defer log.Close()
	cmd.Stderr = log
	in, inErr := cmd.StdinPipe()
	out, outErr := cmd.StdoutPipe()
	require.NoError(t, errors.Join(inErr, outErr, cmd.Start()))
	p := &Process{Process: cmd.Process, In: in, Out: out, LogFile: log.Name(), Wait: sync.OnceValue(cmd.Wait)}
	t.Cleanup(func() {
		p.Kill()
		output, err := os.ReadFile(log.Name())
		require.NoError(t, err)
		if crash := crashPattern.Find(output); crash != nil {
			t.Errorf("%s: %s", name, crash)
		}
		if t.Failed() && len(output) > 0 {
			t.Logf("the log of %s:\n%s", name, output[max(0, len(output)-shownLogBytes):])
		}
	})
	return p
}

// Kill ends the process, unless it has ended, and waits until it is gone.
func (p *Process) Kill() {
	_ = p.Process.Kill()
	_ = p.Wait()
}

// hosts counts the loopback addresses that FreeAddr has used.
var hosts atomic.Uint32

// FreeAddr returns an unused loopback address for a node. It avoids 127.0.0.1 if possible. Outgoing connections get
// their ephemeral ports on that IP, and could take the node's port while the node is down.
func FreeAddr(t testing.TB) string {
	t.Helper()
	l, err := net.Listen("tcp", fmt.Sprintf("127.0.%d.%d:0", 1+os.Getpid()%250, 1+hosts.Add(1)%250))
	if err != nil {
		l, err = net.Listen("tcp", "127.0.0.1:0")
	}
	require.NoError(t, err)
	defer l.Close()
	return l.Addr().String()
}
