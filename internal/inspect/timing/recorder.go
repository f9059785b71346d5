package timing

import (
	"sync/atomic"

	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/monitor/activity"
	"example.com/kvstore/internal/store"
)

// A Config connects a Recorder to its node.
type Config struct {
	Store *store.Store
	Coord *coord.Coordinator
	// Read and Write are the default consistency levels.
	Read, Write coord.Level
	// CheckKey returns an error for an invalid key, which the reports omit.
	CheckKey func(key string) error
	// IsServing reports whether the node is ready and is not stopping.
	IsServing func() bool
	// ToPublicError converts the coordinator's error to the one that a caller receives.
	ToPublicError func(error) error
	// IsUnmetCondition reports whether a public error only says that a write's condition did not hold.
	IsUnmetCondition func(error) bool
	// ReplicaErrors returns the replicas' results in a public error, if it has any.
	ReplicaErrors func(error) []coord.ReplicaError
}

// A Recorder holds the statistics of a node's calls. After Init, it is safe for concurrent use.
type Recorder struct {
	config Config
	// latencies is nil until MeasureLatencies is called.
	latencies atomic.Pointer[latencyRecorder]
	// hasRunRedisBatch is set once a Redis server has executed commands as a batch. Until then, calls can skip searching
	// their context for a redisBatchContext.
	hasRunRedisBatch atomic.Bool

	HotKeys   *activity.HotKeys
	SlowLog   activity.SlowLog
	Failures  activity.FailureWindow
	SlowShare activity.SlowShare
	scans     activity.PausedScans
}

// Init prepares the recorder. It must be called before the node serves calls.
func (rec *Recorder) Init(config Config) {
	rec.config = config
	rec.HotKeys = activity.NewHotKeys()
}
