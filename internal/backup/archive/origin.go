package archive

import "encoding/json"

// A RestorePoint describes the state that a cluster was restored from. The initial members agree on it in the first
// epoch, so that they all load the same state.
type RestorePoint struct {
	// Cluster is the ID of the cluster whose data was restored.
	Cluster string `json:"cluster"`
	// Asked is the restore time that the user requested, in Unix milliseconds, or 0 for the latest state.
	Asked int64 `json:"asked,omitempty"`
	// At is the time up to which records were restored, in Unix milliseconds, or 0 for a restore from backup
	// directories.
	At int64 `json:"at,omitempty"`
	// Reached is the time up to which every quorum write was restored, in Unix milliseconds.
	Reached int64 `json:"reached"`
	// Ceiling is an upper bound on all timestamps in the archive, including those after At. The new cluster's
	// clocks start above it, so that fencing tokens never decrease.
	Ceiling uint64 `json:"ceiling"`
	// Partial records whether kvstore.RestoreFrom.AllowPartial was set.
	Partial bool `json:"partial,omitempty"`
	// Generation orders the clusters that have written to one archive. A restored cluster that keeps writing to its
	// source archive gets a higher generation than all earlier clusters. Any other cluster has generation 0.
	Generation int `json:"generation,omitempty"`
}

// String encodes o as JSON for topology.Epoch.Origin.
func (o RestorePoint) String() string {
	text, _ := json.Marshal(o) // Marshaling this struct cannot fail.
	return string(text)
}

// ParseRestorePoint parses the result of RestorePoint.String. It returns the zero RestorePoint for an empty string.
func ParseRestorePoint(text string) (o RestorePoint, err error) {
	if text != "" {
		err = json.Unmarshal([]byte(text), &o)
	}
	return o, err
}
