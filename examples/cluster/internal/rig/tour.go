package rig

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/client"
)

const (
	// victim is the index of the node that is killed.
	victim = 1
	// maxErrors is the number of failed requests that aborts the demo. More failures would show nothing new, and
	// each may be slow.
	maxErrors = 200
	// maxPasses limits how many passes of read repair the replicas may need to converge.
	maxPasses = 5
	// readyTimeout limits how long a node may take to become ready and reachable by its peers.
	readyTimeout = time.Minute
	// probeKeys is the number of keys read to check that all owners are reachable.
	probeKeys     = 16
	retryInterval = 20 * time.Millisecond
	// initialStoreTime limits the time spent storing files before a node is killed, so that the user need not wait
	// long. The remaining files are stored afterwards.
	initialStoreTime = 2 * time.Second
	// maxWarmUp limits how long the load runs before a node is killed.
	maxWarmUp = 2 * time.Second
	// killDetectionTime is how long the client may take to notice that its connection to a killed node has closed.
	killDetectionTime = 2 * time.Second
)

// A demoRun is one run of the demo. It executes a script of steps and records the results.
type demoRun struct {
	settings
	dir   string
	files *dataset
	// stored is the prefix of files.entries that has been written so far.
	stored []trackedKey
	nodes  []*node
	client *client.Client
	// kv is the client. Tests replace it with a store that misbehaves.
	kv kvstore.KV
	// regional holds a client for each region. It is used only if the -regions flag is set.
	regional []*client.Client
	killed   atomic.Pointer[time.Time]
	front    *frontProxy
	// game runs the interactive mode. It is nil without the -play flag.
	game *interactiveDemo
	// load is the background load, or nil.
	load *loadGenerator
	// cloud starts and stops nodes for the autoscaler. It is nil without the -autoscale flag.
	cloud *fakeCloud
	show  display
	// lastNoteAt is when showMessageRateLimited last showed a message.
	lastNoteAt time.Time
	progress   progress
	score      requestStats
	latencies  *latencies
}

func newDemoRun(s settings) *demoRun {
	t := &demoRun{settings: s, dir: s.dir, latencies: newLatencies()}
	if s.play {
		t.game = &interactiveDemo{demoRun: t}
	}
	return t
}

// prepare builds the dataset and creates the directory for the nodes.
func (t *demoRun) prepare() (err error) {
	if t.changesMembers() {
		t.files = generateSmallKeys(t.keys)
	} else {
		t.files, err = collectFiles(t.source, int64(t.maxFile), t.settings.files)
	}
	if err != nil {
		return err
	}
	if t.dir == "" {
		t.dir, err = os.MkdirTemp("", "kvstore-cluster-")
		return err
	}
	if err := os.MkdirAll(t.dir, 0o755); err != nil {
		return err
	}
	if found, err := os.ReadDir(t.dir); err != nil || len(found) > 0 {
		return errors.Join(err, fmt.Errorf("-dir %s is not empty; name a new directory", t.dir))
	}
	return nil
}

// A scriptStep is one named step of the demo.
type scriptStep struct {
	name string
	do   func(context.Context) (result string, err error)
}

func (t *demoRun) script() []scriptStep {
	switch {
	case t.grow:
		return t.scriptForGrowDemo()
	case t.autoscale:
		return t.scriptForAutoscaleDemo()
	case t.play:
		return []scriptStep{{"start", t.startCluster}, {"store", t.storeKeys}, {"play", t.game.run}, {"verify", t.game.healClusterAndVerifyKeys}}
	}
	script := []scriptStep{
		{"start", t.startCluster},
		{"store", t.storeFiles},
		{"read one", func(ctx context.Context) (string, error) { return t.readStoredFiles(ctx, kvstore.One) }},
		{"read quorum", func(ctx context.Context) (string, error) { return t.readStoredFiles(ctx, kvstore.Quorum) }},
		{"read all", func(ctx context.Context) (string, error) { return t.readStoredFiles(ctx, kvstore.All) }},
		{"kill", t.killNodeUnderLoad},
		{"restart", t.restartKilledNode},
		{"converge", t.readUntilConverged},
		{"restarted", t.readFromRestartedNode},
	}
	if t.settings.files == 0 {
		script = append(script, scriptStep{"store more", t.storeRemainingFiles},
			scriptStep{"verify", func(ctx context.Context) (string, error) { return t.readStoredFiles(ctx, kvstore.Quorum) }})
	}
	return script
}

// run executes the script. It always stops all child processes before it returns.
func (t *demoRun) run(ctx context.Context, show display) (err error) {
	t.show = show
	show.open()
	defer func() {
		err = errors.Join(err, t.close())
		show.close()
	}()
	for _, s := range t.script() {
		t.progress.beginStep(s.name)
		result, err := s.do(ctx)
		if err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		show.stepDone(t.progress.endStep(result))
		if n := t.score.errors.Load(); n >= maxErrors {
			return fmt.Errorf("%s: gave up after %d failed requests", s.name, n)
		}
	}
	return nil
}

// close stops the load and the nodes, and deletes their directory unless -dir was given.
func (t *demoRun) close() error {
	if t.load != nil {
		t.load.stop()
	}
	if t.cloud != nil {
		t.cloud.close()
	}
	if t.client != nil {
		// Close the client last. Close waits for running calls, which end when the nodes stop.
		defer t.client.Close()
	}
	for _, c := range t.regional {
		defer c.Close()
	}
	err := stopNodes(t.progress.nodes())
	if t.settings.dir == "" {
		err = errors.Join(err, os.RemoveAll(t.dir))
	}
	return err
}

// startCluster brings the cluster up.
func (t *demoRun) startCluster(ctx context.Context) (_ string, err error) {
	common := nodeConfig{MaxValueBytes: t.maxFile + tagBytes, Play: t.play}
	if t.changesMembers() {
		common.MaxValueBytes = smallValueBytes
	}
	if t.autoscale {
		if t.cloud, err = startFakeCloud(t); err != nil {
			return "", err
		}
		common.Cloud = t.cloud.server.addr
		common.MinNodes = t.settings.nodes
	}
	if t.autoscale || t.play {
		// These demos store few keys, so rebalancing time depends mostly on the number of partitions. Use fewer
		// partitions than the default to keep it short.
		common.Partitions = 256
	}
	if t.regions {
		common.CutFile = t.linkCutMarkerPath()
	}
	nodes, err := startNodes(ctx, t.dir, t.settings.nodes, common)
	if err != nil {
		return "", err
	}
	t.nodes = nodes
	if t.grow || t.autoscale {
		// Prepare the nodes that will be started later.
		common.Listen = "127.0.0.1:0"
		common.Seeds = nodes[0].config.Seeds
		for range extraNodes {
			t.nodes = append(t.nodes, newNode(t.dir, len(t.nodes), common))
		}
	}
	t.progress.setNodes(t.nodes)
	ctx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	if err := forEachNodeInParallel(nodes, func(n *node) error { return n.awaitReady(ctx) }); err != nil {
		return "", err
	}
	var options client.Options
	if t.play {
		options.Timeout = playCallTimeout
	}
	err = retry(ctx, func() (err error) {
		t.client, err = client.Dial(ctx, nodes[0].config.Seeds, &options)
		return err
	})
	if err == nil && t.regions {
		err = t.dialRegions(ctx)
	}
	if err != nil {
		return "", err
	}
	t.kv = t.client
	r, err := nodes[0].fetchStatus(ctx)
	if err != nil {
		return "", err
	}
	result := fmt.Sprintf("%d nodes, %d replicas of every key, in %s:", len(nodes), r.Status.N, t.dir)
	for _, n := range nodes {
		_, p := n.state()
		result += fmt.Sprintf(" %s (pid %d, %s)", n.config.ID, p.pid(), n.config.Listen)
	}
	return result, nil
}

// storeFiles writes files at Quorum: the number given by -files, or else as many as it can within initialStoreTime.
func (t *demoRun) storeFiles(ctx context.Context) (string, error) {
	budgetCtx := ctx
	if t.settings.files == 0 {
		var cancel context.CancelFunc
		budgetCtx, cancel = context.WithTimeout(ctx, initialStoreTime)
		defer cancel()
	}
	result := t.storeFilesWithinTimeBudget(ctx, budgetCtx)
	return fmt.Sprintf("%s (%d callers; from %s, %d files over %s skipped)",
		result, t.callers, t.source, t.files.skipped, formatSize(int64(t.maxFile))), ctx.Err()
}

// storeRemainingFiles writes the files that were left when the demo's first, time-limited round of writes ended.
func (t *demoRun) storeRemainingFiles(ctx context.Context) (string, error) {
	result := t.storeFilesWithinTimeBudget(ctx, ctx)
	return result, ctx.Err()
}

// storeFilesWithinTimeBudget writes the files that are not stored yet. It starts no new write once budgetCtx is done.
func (t *demoRun) storeFilesWithinTimeBudget(ctx, budgetCtx context.Context) string {
	began := time.Now()
	rest := t.files.entries[len(t.stored):]
	n := t.forEachEntry(budgetCtx, rest, func(e *trackedKey) { t.put(ctx, e) })
	t.stored = t.files.entries[:len(t.stored)+n]
	rate := int(float64(n) / time.Since(began).Seconds())
	return fmt.Sprintf("%s files, %s, put at quorum: %s/s", formatCount(n), formatSize(totalBytes(rest[:n])), formatCount(rate))
}

// readStoredFiles reads every file that is stored.
func (t *demoRun) readStoredFiles(ctx context.Context, level kvstore.Consistency) (string, error) {
	began := time.Now()
	before := t.score.read.Load()
	t.forEachEntry(ctx, t.stored, func(e *trackedKey) { t.get(ctx, t.kv, e, level, level != kvstore.One) })
	read := t.score.read.Load() - before
	rate := float64(read) / time.Since(began).Seconds()
	result := fmt.Sprintf("%s checksums compared: %s/s", formatCount(int(read)), formatCount(int(rate)))
	if level == kvstore.One {
		result += fmt.Sprintf("; %d stale, which level one allows", t.score.staleAtOne.Load())
	}
	return result, ctx.Err()
}

// killNodeUnderLoad sends SIGKILL to one node while the load continues on the other nodes.
func (t *demoRun) killNodeUnderLoad(ctx context.Context) (string, error) {
	t.load = t.startLoad(ctx, 0)
	warmUp := min(t.outage/4, maxWarmUp)
	if err := sleep(ctx, warmUp); err != nil {
		return "", err
	}
	n := t.nodes[victim]
	_, p := n.state()
	killed := time.Now()
	t.killed.Store(&killed)
	n.kill()
	t.showMessage("%v got SIGKILL; reads and writes continue", n)
	acked := t.score.acked.Load()
	read := t.score.read.Load()
	errs := t.score.errors.Load()
	if err := sleep(ctx, t.outage-warmUp); err != nil {
		return "", err
	}
	return fmt.Sprintf("%s killed: %d errors in %s puts, %s gets "+
		"(at quorum, in %v without it; pid %d got SIGKILL under load, %d requests to it failed over)",
		n.config.ID, t.score.errors.Load()-errs, formatCount(int(t.score.acked.Load()-acked)), formatCount(int(t.score.read.Load()-read)),
		time.Since(killed).Round(100*time.Millisecond), p.pid(), t.score.retries.Load()), nil
}

// restartKilledNode starts the node again in its directory, still under load.
func (t *demoRun) restartKilledNode(ctx context.Context) (string, error) {
	n := t.nodes[victim]
	began := time.Now()
	if err := n.start(ctx); err != nil {
		return "", err
	}
	opened := time.Since(began)
	readyCtx, cancel := context.WithTimeout(ctx, readyTimeout)
	defer cancel()
	if err := n.awaitReady(readyCtx); err != nil {
		return "", err
	}
	ready := time.Since(began)
	if err := t.awaitFullConnectivity(readyCtx); err != nil {
		return "", err
	}
	known := time.Since(began)
	t.load.stop()
	t.load = nil
	_, p := n.state()
	return fmt.Sprintf("%s (pid %d) ready after %v, reached by all after %v, under load (opening its directory took %v)",
		n.config.ID, p.pid(), ready.Round(time.Millisecond), known.Round(time.Millisecond), opened.Round(time.Millisecond)), ctx.Err()
}

// awaitFullConnectivity waits until every node can reach every other node. A restarted node is ready before its
// peers have learned of it by gossip and reconnected.
func (t *demoRun) awaitFullConnectivity(ctx context.Context) error {
	return forEachNodeInParallel(t.nodes, func(n *node) error {
		via, err := n.dial(ctx)
		if err != nil {
			return err
		}
		defer via.Close()
		for i := range min(probeKeys, len(t.stored)) {
			err := retry(ctx, func() error {
				_, err := via.Get(ctx, t.files.entries[i].key, kvstore.All)
				return err
			})
			if err != nil {
				return fmt.Errorf("%s does not reach all others: %w", n.config.ID, err)
			}
		}
		return nil
	})
}

// readUntilConverged reads all keys at level All, repeating until a pass triggers no read repair.
func (t *demoRun) readUntilConverged(ctx context.Context) (string, error) {
	repaired := uint64(0)
	for range maxPasses {
		before, err := t.countReadRepairs(ctx)
		if err != nil {
			return "", err
		}
		t.forEachEntry(ctx, t.stored, func(e *trackedKey) { t.get(ctx, t.kv, e, kvstore.All, true) })
		after, err := t.countReadRepairs(ctx)
		if err != nil {
			return "", err
		}
		if after == before {
			return fmt.Sprintf("%s keys missed by %s repaired by reading them, 0 stale keys left",
				formatCount(int(repaired)), t.nodes[victim].config.ID), nil
		}
		repaired += after - before
	}
	return "", fmt.Errorf("the replicas still differ after %d passes, in which %s keys were repaired",
		maxPasses, formatCount(int(repaired)))
}

// countReadRepairs returns the total number of read repairs on all nodes.
func (t *demoRun) countReadRepairs(ctx context.Context) (uint64, error) {
	var sum uint64
	for _, n := range t.nodes {
		r, err := n.fetchStatus(ctx)
		if err != nil {
			return 0, err
		}
		sum += r.Metrics.WriteBacks
	}
	return sum, nil
}

// readFromRestartedNode reads all keys from the restarted node alone. At level One a node reads its own replica
// first, so it contacts no peer if every node holds every key.
func (t *demoRun) readFromRestartedNode(ctx context.Context) (string, error) {
	n := t.nodes[victim]
	alone, err := n.dial(ctx)
	if err != nil {
		return "", err
	}
	defer alone.Close()
	before := t.score.read.Load()
	t.forEachEntry(ctx, t.stored, func(e *trackedKey) { t.get(ctx, alone, e, kvstore.One, true) })
	return fmt.Sprintf("%s keys read at one through %s alone", formatCount(int(t.score.read.Load()-before)), n.config.ID), ctx.Err()
}

// retry calls do until it succeeds, it fails permanently, or ctx is done.
func retry(ctx context.Context, do func() error) error {
	for {
		err := do()
		if err == nil || !kvstore.Retryable(err) || sleep(ctx, retryInterval) != nil {
			return err
		}
	}
}

// sleep waits for d, or until ctx is done.
func sleep(ctx context.Context, d time.Duration) error {
	if d <= 0 {
		return ctx.Err()
	}
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
