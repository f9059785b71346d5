package service

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestNoVariables(t *testing.T) {
	setEnv(t)
	var logged logBuffer
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged)
	var addr string
	nodes := make(chan *kvstore.DB, 1)
	in := launchReady(t, &Options{Server: func(s *http.Server) { addr = s.Addr }}, func(ctx context.Context, s *Service) (http.Handler, error) {
		nodes <- s.DB
		_, err := s.DB.Put(ctx, "key", []byte("value"))
		return nil, err
	})
	require.Equal(t, "127.0.0.1:8080", addr)
	require.Empty(t, receive(t, nodes).Addr())
	in.expect("/anything", "", http.StatusNotFound)
	in.expect("/console/", "", http.StatusForbidden)
	in.stop()
	require.NoError(t, in.wait())

	dir, err := filepath.Abs("data")
	require.NoError(t, err)
	require.Regexp(t, `service: listening http=127\.0\.0\.1:\d+ dir="?\Q`+dir+`\E`, strings.ReplaceAll(logged.String(), `\\`, `\`))
	db, err := kvstore.Open(dir, nil)
	require.NoError(t, err)
	defer db.Close()
	item, err := db.Get(t.Context(), "key")
	require.NoError(t, err)
	require.Equal(t, "value", string(item.Value))
}

func TestAddressBeyondLoopbackNeedsADirectory(t *testing.T) {
	setEnv(t, "HTTP=192.0.2.1:8080")
	require.ErrorContains(t, runBriefly(t, quiet()), "set KVSTORE_DIR")
	t.Setenv("KVSTORE_HTTP", "127.0.0.1:0")
	for _, change := range []func(*Options){
		func(o *Options) { o.Addr = "192.0.2.1:8080" },
		func(o *Options) { o.Node.Listen = "192.0.2.1:7470" },
		func(o *Options) { o.Server = func(s *http.Server) { s.Addr = "192.0.2.1:8080" } },
	} {
		o := quiet()
		change(o)
		require.ErrorContains(t, runBriefly(t, o), "set KVSTORE_DIR")
	}
	require.NoDirExists(t, "data")

	for _, addr := range []string{"localhost:80", "127.0.0.2:80", "[::1]:80"} {
		require.NoError(t, checkDirIsGiven(addr))
	}
	for _, addr := range []string{":80", "0.0.0.0:80", "[::]:80", "example.com:80"} {
		t.Setenv("KVSTORE_DIR", "")
		require.ErrorIs(t, checkDirIsGiven(addr), kvstore.ErrInvalid)
		t.Setenv("KVSTORE_DIR", "data")
		require.NoError(t, checkDirIsGiven(addr))
	}
}

// runBriefly runs a service that stops as soon as it has started.
func runBriefly(t *testing.T, o *Options) error {
	ctx, stop := context.WithTimeout(t.Context(), patience)
	defer stop()
	return Run(ctx, o, func(context.Context, *Service) (http.Handler, error) {
		stop()
		return nil, nil
	})
}

func mustConfig(t *testing.T, o *Options) *config {
	c, err := newConfig(o)
	require.NoError(t, err)
	return c
}

func TestNoGuessAboutTheCluster(t *testing.T) {
	setEnv(t, "DIR=volume", "SEEDS=dns://nodes.invalid:7470", "NODE_ID=shop-0")
	c := mustConfig(t, nil)
	require.Zero(t, c.Node.Owners)
	require.False(t, c.Node.Persistent)

	c = mustConfig(t, &Options{Node: kvstore.Options{Owners: 5, Persistent: true}})
	require.Equal(t, 5, c.Node.Owners)
	require.True(t, c.Node.Persistent)

	setEnv(t, "OWNERS=3", "PERSISTENT=true")
	c = mustConfig(t, nil)
	require.Equal(t, 3, c.Node.Owners)
	require.True(t, c.Node.Persistent)
}

func TestOptionsComeBeforeVariables(t *testing.T) {
	setEnv(t, "HTTP=127.0.0.1:1", "DRAIN=3s")
	c := mustConfig(t, nil)
	require.Equal(t, "127.0.0.1:1", c.Addr)
	require.Equal(t, 3*time.Second, c.Drain)
	c = mustConfig(t, &Options{Addr: "127.0.0.1:2", Drain: time.Second})
	require.Equal(t, "127.0.0.1:2", c.Addr)
	require.Equal(t, time.Second, c.Drain)
}

func TestMaxCalls(t *testing.T) {
	for value, want := range map[string]int{"": 0, "0": 0, "7": 7} {
		setEnv(t, "MAX_CALLS="+value)
		require.Equal(t, want, mustConfig(t, nil).Node.MaxCalls)
		require.Equal(t, 9, mustConfig(t, &Options{Node: kvstore.Options{MaxCalls: 9}}).Node.MaxCalls)
	}
}

func TestBadVariables(t *testing.T) {
	for variables, want := range map[string]string{
		"HTTP=8080":                   `KVSTORE_HTTP: "8080" is not an address such as`,
		"HTTP=off":                    `KVSTORE_HTTP: "off" is not an address such as`,
		"HTTP=http://localhost":       "KVSTORE_HTTP: ",
		"HTTP=127.0.0.1:70000":        "KVSTORE_HTTP: ",
		"ADMIN_HTTP=8081":             `KVSTORE_ADMIN_HTTP: "8081" is not an address such as`,
		"DRAIN=5":                     `KVSTORE_DRAIN: "5" is not a duration`,
		"DRAIN=-1s":                   "KVSTORE_DRAIN",
		"DRAIN=30s":                   "raise KVSTORE_STOP_WITHIN",
		"DRAIN=5s STOP_WITHIN=5s":     "raise KVSTORE_STOP_WITHIN",
		"MAX_CALLS=many":              "KVSTORE_MAX_CALLS: ",
		"DRAIN=soon OWNERS=few":       "(?s)KVSTORE_DRAIN: .*KVSTORE_OWNERS: ",
		"METRICS_TOKEN=${TOKEN}":      "KVSTORE_METRICS_TOKEN: ",
		"METRICS_TOKEN_FILE=missing":  "KVSTORE_METRICS_TOKEN_FILE: ",
		"ARCHIVE=s3://bucket/a":       "KVSTORE_ARCHIVE: .*set service.Options.OpenBucket",
		"RESTORE_FROM=s3://bucket/a":  "KVSTORE_RESTORE_FROM: .*set service.Options.OpenBucket",
		"METRICS_TOKEN=a GRANTS=file": "KVSTORE_GRANTS",

		"OWNERS=3 CLUSTER_KEY=0123456789abcdef": "KVSTORE_SEEDS is not set",
	} {
		t.Run(variables, func(t *testing.T) {
			setEnv(t, strings.Fields("HTTP=127.0.0.1:0 "+variables)...)
			err := runBriefly(t, quiet())
			require.ErrorIs(t, err, kvstore.ErrInvalid)
			require.Regexp(t, want, err.Error())
			require.NoDirExists(t, "data")
		})
	}
}

func TestBadArguments(t *testing.T) {
	setEnv(t, "HTTP=127.0.0.1:0")
	require.ErrorIs(t, Run(t.Context(), nil, nil), kvstore.ErrInvalid)
	require.ErrorContains(t, runBriefly(t, &Options{AdminPrefix: "admin"}), "must begin with a slash")
	require.ErrorContains(t, runBriefly(t, &Options{Addr: "8080"}), "host:port")
}

func TestOwnVariablesCauseNoWarning(t *testing.T) {
	setEnv(t, "HTTP=127.0.0.1:0", "DRAIN=1ms", "METRICS_TOKEN_FILE=token", "DRIAN=1s")
	require.NoError(t, os.WriteFile("token", []byte(metricsToken+"\n"), 0o600))
	var logged logBuffer
	o := quiet()
	o.Node.Logger = slog.New(slog.NewTextHandler(&logged, nil))
	in := launchReady(t, o, echoPath)
	in.expect("/metrics", metricsToken, http.StatusOK)
	in.stop()
	require.NoError(t, in.wait())
	require.Contains(t, logged.String(), "KVSTORE_DRIAN is not a setting")
	require.Equal(t, 1, strings.Count(logged.String(), "KVSTORE_"), logged.String())
}

func TestOpenBucketServesArchiveAndRestore(t *testing.T) {
	setEnv(t, "ARCHIVE=s3://bucket/old")
	buckets := map[string]kvstore.Bucket{"s3://bucket/old": kvstore.DirBucket("old"), "s3://bucket/new": kvstore.DirBucket("new")}
	errUnknown := errors.New("no such bucket")
	o := quiet()
	o.Node.Archive = &kvstore.Archive{Unencrypted: true}
	o.OpenBucket = func(url string) (kvstore.Bucket, error) {
		if buckets[url] == nil {
			return nil, errUnknown
		}
		return buckets[url], nil
	}
	in := launchReady(t, o, func(ctx context.Context, s *Service) (http.Handler, error) {
		_, err := s.DB.Put(ctx, "key", []byte("value"))
		return nil, err
	})
	in.stop()
	require.NoError(t, in.wait())
	require.Nil(t, o.Node.Archive.Bucket, "Run has changed the caller's options")

	t.Setenv("KVSTORE_DIR", "restored")
	t.Setenv("KVSTORE_ARCHIVE", "s3://bucket/new")
	t.Setenv("KVSTORE_RESTORE_FROM", "s3://bucket/old")
	errs := make(chan error, 1)
	in = launchReady(t, o, func(ctx context.Context, s *Service) (http.Handler, error) {
		_, err := s.DB.Get(ctx, "key")
		errs <- err
		return nil, nil
	})
	require.NoError(t, receive(t, errs))
	in.stop()
	require.NoError(t, in.wait())
	require.DirExists(t, "new")

	t.Setenv("KVSTORE_ARCHIVE", "s3://bucket/other")
	_, err := newConfig(o)
	require.ErrorIs(t, err, errUnknown)
	require.ErrorContains(t, err, "KVSTORE_ARCHIVE")
}
