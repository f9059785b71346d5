package main

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/contrib/s3/s3test"
)

// TestRealServerOutlivesAllDisks deletes all disks under load three times: after a kill, after a kill with one
// owner down, and after a full stop.
func TestRealServerOutlivesAllDisks(t *testing.T) {
	url, key := s3test.Start(t), "a secret of at least thirty-two bytes"
	p := newPlatform(t, "KVSTORE_ARCHIVE="+url, "KVSTORE_RESTORE_FROM="+url, "KVSTORE_IF_ARCHIVED=true", "KVSTORE_ARCHIVE_KEY="+key, "KVSTORE_STOP_WITHIN=6s",
		"AWS_ACCESS_KEY_ID="+os.Getenv("AWS_ACCESS_KEY_ID"), "AWS_SECRET_ACCESS_KEY="+os.Getenv("AWS_SECRET_ACCESS_KEY"))
	ledger := map[string]time.Time{}
	for round, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGKILL, syscall.SIGTERM} {
		if round == 1 {
			p.remove(syscall.SIGKILL, p.pods[2])
		}
		var ended time.Time
		maps.Copy(ledger, p.writeUntilGone(func() {
			enough := time.Now().Add(2 * time.Second)
			p.await("the archive", func() bool {
				s := p.archiveStatus()
				return s.RestorableUntil.After(enough) && s.Behind > 800*time.Millisecond // just before the next upload
			})
			ended = time.Now()
			p.remove(signal, p.pods...)
		}))
		p.timed("new instances are ready after", func() { p.start(p.create(3)...) })

		listed, err := exec.Command("kvctl", "scan", "--addr", p.pods[0].listen).Output()
		require.NoError(t, err)
		lines, reached, lost := slices.Sorted(strings.Lines(string(listed))), p.archiveStatus().Restored, 0
		for key, acknowledged := range ledger {
			if _, found := slices.BinarySearch(lines, key+"\t"+key+"\n"); !found {
				require.True(t, signal == syscall.SIGKILL && acknowledged.After(reached), "%s of %v is lost, and the restore has reached %v", key, acknowledged, reached)
				delete(ledger, key)
				lost++
			}
		}
		t.Logf("%v: %d writes are there and %d lost; the restore has reached %v before the end", signal, len(ledger), lost, ended.Sub(reached))
		require.Less(t, ended.Sub(reached), 10*time.Second)
	}
	said, err := exec.Command("kvctl", "check", url, "--archive-key", key).CombinedOutput()
	require.NoError(t, err, "%s", said)
}

func (p *platform) archiveStatus() kvstore.ArchiveStatus {
	var s kvstore.Status
	body, err := p.call(p.pods[0], "GET", "/status", nil)
	require.NoError(p.t, err)
	require.NoError(p.t, json.Unmarshal(body, &s))
	return s.Archive
}

// writeUntilGone writes at each pod until that fails, and tells when each key was acknowledged.
func (p *platform) writeUntilGone(meanwhile func()) map[string]time.Time {
	var writers sync.WaitGroup
	acknowledged := map[string]time.Time{}
	for _, pod := range p.pods {
		writers.Go(func() {
			for i := 0; ; i++ {
				key := fmt.Sprint(pod.name, "-", i)
				if _, err := p.call(pod, "PUT", "/kv/"+key, []byte(key)); err != nil {
					return
				}
				p.mu.Lock()
				acknowledged[key] = time.Now()
				p.mu.Unlock()
			}
		})
	}
	meanwhile()
	writers.Wait()
	return acknowledged
}
