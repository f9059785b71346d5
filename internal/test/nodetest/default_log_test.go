//go:build system || invariants

package nodetest

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"log"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/transport"
)

// A capturedLog collects log lines of all levels.
type capturedLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *capturedLog) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(b)
}

func (l *capturedLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func (l *capturedLog) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// captureDefaultLog replaces slog.Default until the test ends, so the test must not be parallel.
func captureDefaultLog(t *testing.T) *capturedLog {
	logger, writer, flags := slog.Default(), log.Writer(), log.Flags()
	t.Cleanup(func() {
		slog.SetDefault(logger)
		log.SetOutput(writer)
		log.SetFlags(flags)
	})
	l := new(capturedLog)
	slog.SetDefault(l.logger())
	return l
}

// startLikeTheReadme starts three nodes with the README's options, one after another.
func startLikeTheReadme(t *testing.T, network *transport.Network, logger *slog.Logger) (nodes []*kvstore.DB) {
	peers := []string{"n0:1", "n1:1", "n2:1"}
	for i, addr := range peers {
		name := fmt.Sprint("n", i)
		db, err := kvstore.Open("/data", &kvstore.Options{NodeID: name, Listen: addr, Seeds: peers, Expect: len(peers),
			ClusterKey: []byte("the secret of this cluster"), Logger: logger,
			Transport: network.Transport(name), FS: vfs.NewMem(1), MemoryBytes: 64 << 20})
		require.NoError(t, err)
		t.Cleanup(func() { db.Close() })
		nodes = append(nodes, db)
		time.Sleep(time.Second)
	}
	for _, db := range nodes {
		require.NoError(t, db.Ready(ctx))
	}
	return nodes
}

func writeForTwoMinutes(t *testing.T, db *kvstore.DB) {
	for i := range 120 {
		_, err := db.Put(ctx, fmt.Sprint("key", i), []byte("v"))
		require.NoError(t, err)
		time.Sleep(time.Second)
	}
}

func TestHealthyNodesWithoutLoggerAreSilent(t *testing.T) {
	logged := captureDefaultLog(t)
	synctest.Test(t, func(t *testing.T) {
		lone, err := kvstore.Open("", nil)
		require.NoError(t, err)
		writeForTwoMinutes(t, lone)
		require.NoError(t, lone.Close())

		nodes := startLikeTheReadme(t, transport.NewNetwork(nil), nil)
		writeForTwoMinutes(t, nodes[0])
		var stopping sync.WaitGroup
		for _, db := range nodes {
			stopping.Go(func() { assert.NoError(t, db.Shutdown(context.Background())) })
		}
		stopping.Wait()
	})
	require.Empty(t, logged.String())
}

func TestNodeWithoutLoggerWarnsInTheCurrentDefaultLog(t *testing.T) {
	for name, logger := range map[string]*slog.Logger{"nil": nil, "discard": slog.New(slog.DiscardHandler)} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := startLikeTheReadme(t, transport.NewNetwork(nil), logger)
				logged := captureDefaultLog(t)
				require.NoError(t, nodes[2].Close())
				time.Sleep(10 * time.Minute)
				if logger != nil {
					require.Empty(t, logged.String())
					return
				}
				require.Regexp(t, "level=WARN .*member=n2", logged.String())
				require.NotRegexp(t, "level=(INFO|DEBUG)", logged.String())
			})
		})
	}
}

func TestAuditLinesGoOnlyToAChosenLogger(t *testing.T) {
	logged := captureDefaultLog(t)
	chosen := new(capturedLog)
	for _, logger := range []*slog.Logger{nil, chosen.logger()} {
		synctest.Test(t, func(t *testing.T) {
			network := transport.NewNetwork(nil)
			db, err := kvstore.Open("", &kvstore.Options{Listen: "n:1", Transport: network.Transport("n"), ClientToken: "right", Logger: logger})
			require.NoError(t, err)
			defer db.Close()
			_, err = client.Dial(ctx, []string{"n:1"}, &client.Options{Transport: network.Transport("client"), Token: "wrong"})
			require.ErrorIs(t, err, client.ErrDenied)
			require.NotZero(t, db.Metrics().Denied)
		})
	}
	require.Contains(t, chosen.String(), "access denied")
	require.Empty(t, logged.String())
}

func TestSimulatedFaultsAreNotLogged(t *testing.T) {
	logged := captureDefaultLog(t)
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		c.Crash(2)
		time.Sleep(10 * time.Minute)
	})
	require.Empty(t, logged.String())
}

func TestCertificateReloaderUsesTheLogOfItsNode(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{NotAfter: time.Now().Add(365 * 24 * time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), 0o600))
	t.Setenv("KVSTORE_CLIENT_CA", file)

	var withoutLogger, withLateLogger kvstore.Options
	for _, o := range []*kvstore.Options{&withoutLogger, &withLateLogger} {
		_, err := o.FromEnv()
		require.NoError(t, err)
		require.Nil(t, o.Logger)
	}
	logged := captureDefaultLog(t)
	chosen := new(capturedLog)
	withLateLogger.Logger = chosen.logger()
	reload := withLateLogger.GetClientCAs
	withLateLogger.GetClientCAs = nil // The node would need TLS for it.
	db, err := kvstore.Open("", &withLateLogger)
	require.NoError(t, err)
	defer db.Close()

	const warning = "KVSTORE_CLIENT_CA: what is there now cannot be used"
	require.NoError(t, os.Remove(file))
	reload()
	require.Eventually(t, func() bool { return strings.Contains(chosen.String(), warning) }, time.Minute, time.Millisecond)
	require.Empty(t, logged.String())
	withoutLogger.GetClientCAs()
	require.Contains(t, logged.String(), warning)
}
