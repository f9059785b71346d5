//go:build system || invariants

package test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A load is an application that writes a new key many times a second, over HTTPS.
type load struct {
	t      *testing.T
	client *http.Client
	token  string
	// statusToken is the token for /status.
	statusToken string
	// targets returns the addresses that a write tries in turn. The test fails if none accepts the write.
	targets func() []string
	// strict makes even a request to retry fail the test.
	strict  bool
	written atomic.Int64
	pause   func()
}

// newLoad returns a load that uses the CA and token in the secrets directory, and expects the given TLS server
// name.
func newLoad(t *testing.T, secrets, name string, targets func() []string) *load {
	authorities := x509.NewCertPool()
	require.True(t, authorities.AppendCertsFromPEM([]byte(read(t, secrets, "ca.crt"))))
	// Each request has a connection of its own, so that it goes where the platform sends new ones.
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: authorities, ServerName: name}, DisableKeepAlives: true}
	token := strings.TrimSpace(read(t, secrets, "token"))
	return &load{t: t, client: &http.Client{Transport: transport, Timeout: 30 * time.Second},
		token: token, statusToken: token, targets: targets, pause: func() {}}
}

// useAdminToken is for programs of package service, which show their status only to the admin token.
func (l *load) useAdminToken(secrets string) {
	l.statusToken = strings.TrimSpace(read(l.t, secrets, "admin-token"))
}

func (l *load) request(method, addr, path, body string) (string, error) {
	r, err := http.NewRequest(method, "https://"+addr+path, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	r.Header.Set("Authorization", "Bearer "+l.token)
	answer, err := l.client.Do(r)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if answer.StatusCode >= 300 {
		return "", fmt.Errorf("%s %s at %s: %s: %s", method, path, addr, answer.Status, text)
	}
	return string(text), err
}

// resume writes until pause is called.
func (l *load) resume() { l.resumeFor(time.Hour) }

// resumeBriefly writes for only a few seconds. It is used during rebalancing, which yields to writes and would
// otherwise take long on a busy machine.
func (l *load) resumeBriefly() { l.resumeFor(6 * time.Second) }

func (l *load) resumeFor(d time.Duration) {
	l.pause()
	ctx, cancel := context.WithTimeout(context.Background(), d)
	var writer sync.WaitGroup
	writer.Go(func() {
		for tick := time.Tick(50 * time.Millisecond); ctx.Err() == nil; <-tick {
			if err := l.put(); err != nil && (l.strict || !l.mayRepeat(err)) {
				l.t.Errorf("at %s no node took a write: %v", time.Now().Format(time.TimeOnly), err)
				return
			}
		}
	})
	l.pause = func() {
		cancel()
		writer.Wait()
	}
	l.t.Cleanup(l.pause)
}

// mayRepeat reports whether err is a legitimate request to retry. A node that was starved of CPU asks for a retry
// on any platform. So does a node with little data that leaves before the platform's probes notice.
func (l *load) mayRepeat(err error) bool {
	return strings.Contains(err.Error(), "the server stood still") ||
		strings.Contains(err.Error(), `is leaving the cluster, or has left; call another one","outcome":"not applied","retryable":true`)
}

func (l *load) put() error {
	key, failures := fmt.Sprint(l.written.Load()), errors.New("of all targets")
	for _, addr := range l.targets() {
		_, err := l.request("PUT", addr, "/kv/load-"+key, key)
		if err == nil {
			l.written.Add(1)
			return nil
		}
		failures = errors.Join(failures, err)
	}
	return failures
}

// check stops writing. It requires a healthy cluster with the given number of members that contains every write.
func (l *load) check(members int) {
	l.t.Helper()
	l.pause()
	await(l.t, l.put)
	addr := l.targets()[0]
	await(l.t, func() error { return l.whole(addr, members) })
	reader := l.client.Transport.(*http.Transport).Clone()
	reader.DisableKeepAlives = false
	defer reader.CloseIdleConnections()
	quick := &load{client: &http.Client{Transport: reader, Timeout: patience}, token: l.token}
	for i := range l.written.Load() {
		value, err := quick.request("GET", addr, fmt.Sprint("/kv/load-", i), "")
		require.NoError(l.t, err)
		require.Equal(l.t, fmt.Sprint(i), value)
	}
	l.t.Logf("%d members have all %d writes", members, l.written.Load())
}

func (l *load) whole(addr string, members int) error {
	operator := &load{client: l.client, token: l.statusToken}
	text, err := operator.request("GET", addr, "/status", "")
	if err != nil {
		return err
	}
	var s struct {
		AtRisk  int
		Change  any
		Members []struct{ Lacking, Partitions int }
	}
	if err := json.Unmarshal([]byte(text), &s); err != nil {
		return err
	}
	whole := len(s.Members) == members && s.AtRisk == 0 && s.Change == nil
	for _, m := range s.Members {
		whole = whole && m.Lacking == 0 && m.Partitions > 0
	}
	if !whole {
		return fmt.Errorf("no whole cluster of %d: %s", members, text)
	}
	return nil
}
