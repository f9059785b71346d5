package archive

import "encoding/json"

// An Origin says what a cluster was restored from. Its founders agree on it in the first epoch, so that all
// load the same.
type Origin struct {
	// Cluster is the id of the cluster whose data it began with.
	Cluster string `json:"cluster"`
	// Asked is the time that the options named, or 0.
	Asked int64 `json:"asked,omitempty"`
	// At and Reached are those of the View. At is 0 for backups.
	At      int64 `json:"at,omitempty"`
	Reached int64 `json:"reached"`
	// Ceiling is at or above all stamps of the archive, also those after At, so that no fencing token goes back.
	Ceiling uint64 `json:"ceiling"`
	// Partial is kvstore.RestoreFrom.AllowPartial.
	Partial bool `json:"partial,omitempty"`
	// Generation is above that of all clusters in the archive if the new one continues it, and else 0.
	Generation int `json:"generation,omitempty"`
}

// String is the form for topology.Epoch.Origin.
func (o Origin) String() string {
	text, _ := json.Marshal(o) // it never fails
	return string(text)
}

// ParseOrigin is the reverse of String. The empty text is the zero Origin.
func ParseOrigin(text string) (o Origin, err error) {
	if text != "" {
		err = json.Unmarshal([]byte(text), &o)
	}
	return o, err
}
