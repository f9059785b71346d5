package main

import (
	"bufio"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"github.com/stretchr/testify/require"
)

const patience = time.Minute

func TestMain(m *testing.M) {
	testscript.Main(m, map[string]func(){"kvctl": main, "kvstore-service": serviceMain})
}

func TestScripts(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("the scripts send signals")
	}
	testscript.Run(t, testscript.Params{
		Dir:       "testdata",
		Condition: func(string) (bool, error) { return canSkipRedis(), nil }, // The only custom condition is [no-redis].
		Setup: func(e *testscript.Env) error {
			e.Values["nodes"] = map[string]*exec.Cmd{}
			e.Values["sessions"] = map[string]tls.ClientSessionCache{}
			e.Vars = append(e.Vars, "KVSTORE_ADDR=none", // never the default address, where a real node may run
				"KVSTORE_TIMEOUT=1m", "KVSTORE_PARTITIONS=16", "KVSTORE_MEMORY_BYTES=32MiB", "GORACE=atexit_sleep_ms=0")
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"start": start, "term": term, "exits": exits, "await": await, "ports": ports, "send": send, "certificate": certificate,
			"secure": secure, "knock": knock, "now": now,
			"redis": redisScriptCommand,
		},
	})
}

func TestScriptsRunEveryExample(t *testing.T) {
	names, _ := filepath.Glob("testdata/*.txtar")
	var scripts []byte
	for _, name := range names {
		text, err := os.ReadFile(name)
		require.NoError(t, err)
		scripts = append(scripts, text...)
	}
	root := rootCommand(&output{})
	ports := strings.NewReplacer("127.0.0.1:7470", "$PORT1", "127.0.0.1:7471", "$PORT2", "127.0.0.1:7472", "$PORT3",
		"127.0.0.1:6379", "$REDIS")
	for _, cmd := range append(root.Commands(), root) {
		require.NotEmpty(t, cmd.Example, cmd.Name())
		for line := range strings.Lines(cmd.Example) {
			line = ports.Replace(strings.TrimSpace(line))
			require.True(t, regexp.MustCompile(`(?m)^(start \w+ |await )?`+regexp.QuoteMeta(line)+`$`).Match(scripts), line)
		}
	}
}

// start NAME kvctl serve ... runs a node, with its log in NAME.log, and sets $NAME_listen and so on
// to what it prints.
func start(ts *testscript.TestScript, _ bool, args []string) {
	name, cmd := args[0], exec.Command(args[1], args[2:]...)
	log, err := os.Create(ts.MkAbs(name + ".log"))
	ts.Check(err)
	defer log.Close()
	ts.Check(ts.Exec("env"))
	cmd.Dir, cmd.Env, cmd.Stderr = ts.MkAbs("."), strings.Split(strings.TrimSpace(ts.ReadFile("stdout")), "\n"), log
	stdout, err := cmd.StdoutPipe()
	ts.Check(errors.Join(err, cmd.Start()))
	ts.Value("nodes").(map[string]*exec.Cmd)[name] = cmd
	ts.Defer(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		words := strings.Fields(lines.Text())
		if ts.Setenv(name+"_"+words[0], words[1]); words[0] == "redis" {
			return
		}
	}
	ts.Fatalf("the node has ended: %s", ts.ReadFile(name+".log"))
}

// term NAME sends SIGTERM to a node and expects a clean exit.
func term(ts *testscript.TestScript, _ bool, args []string) {
	cmd := ts.Value("nodes").(map[string]*exec.Cmd)[args[0]]
	ts.Check(errors.Join(cmd.Process.Signal(syscall.SIGTERM), cmd.Wait()))
}

// exits CODE COMMAND... expects a command to fail with the given exit code.
func exits(ts *testscript.TestScript, _ bool, args []string) {
	err := ts.Exec(args[1], args[2:]...)
	if e, ok := errors.AsType[*exec.ExitError](err); !ok || strconv.Itoa(e.ExitCode()) != args[0] {
		ts.Fatalf("got %v", err)
	}
}

// await COMMAND... repeats a command until it succeeds.
func await(ts *testscript.TestScript, _ bool, args []string) {
	for began, tick := time.Now(), time.Tick(100*time.Millisecond); ts.Exec(args[0], args[1:]...) != nil; <-tick {
		if time.Since(began) > patience {
			ts.Fatalf("it never succeeded")
		}
	}
}

// now NAME sets a variable to the time.
func now(ts *testscript.TestScript, _ bool, args []string) {
	ts.Setenv(args[0], time.Now().Format(time.RFC3339Nano))
}

// portsTried keeps concurrent scripts from getting the same ports.
var portsTried atomic.Int32

// freeAddr returns a free address with a port below the ephemeral range.
func freeAddr() (string, error) {
	for {
		port := 20000 + os.Getpid()%1000*10 + int(portsTried.Add(1))
		if port >= 32768 {
			return "", fmt.Errorf("no port below %d is free", port)
		}
		if l, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port)); err == nil {
			return l.Addr().String(), l.Close()
		}
	}
}

// ports NAME... sets each variable to a freeAddr.
func ports(ts *testscript.TestScript, _ bool, names []string) {
	for _, name := range names {
		addr, err := freeAddr()
		ts.Check(err)
		ts.Setenv(name, addr)
	}
}

// send ADDR LINE... sends the lines and prints the response until the connection closes.
func send(ts *testscript.TestScript, _ bool, args []string) {
	conn, err := net.Dial("tcp", args[0])
	ts.Check(err)
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(patience))
	fmt.Fprint(conn, strings.Join(args[1:], "\r\n")+"\r\n")
	io.Copy(ts.Stdout(), conn)
}

// certificate NAME [expired] writes NAME.crt, which is its own authority, and NAME.key.
func certificate(ts *testscript.TestScript, _ bool, args []string) {
	public, private, _ := ed25519.GenerateKey(nil)
	c := &x509.Certificate{NotAfter: time.Now().Add(time.Hour), IPAddresses: []net.IP{{127, 0, 0, 1}}}
	// A short lifetime keeps the node from warning of the expiry, which the scripts that count warnings do not expect.
	c.NotBefore = time.Now().Add(-2 * time.Hour)
	c.Subject.CommonName = args[0]
	if len(args) > 1 {
		c.NotAfter = time.Now().Add(-time.Hour)
	}
	cert, err := x509.CreateCertificate(rand.Reader, c, c, public, private)
	ts.Check(err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	ts.Check(err)
	ts.Check(os.WriteFile(ts.MkAbs(args[0]+".crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o600))
	ts.Check(os.WriteFile(ts.MkAbs(args[0]+".key"), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600))
}
