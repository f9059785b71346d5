package erase

import (
	"path"
	"strings"
	"time"
)

// Result describes a finished DB.Compact call. See kvstore.CompactResult for its fields.
type Result struct {
	Began         time.Time
	Members       []string
	ArchiveKeep   time.Duration
	SetAside      map[string]string
	OtherColdDirs map[string][]string
}

// newResult combines the members' reports of the first stage. firstStage[i] belongs to members[i].
func newResult(began time.Time, members []*memberProgress) Result {
	result := Result{Began: began, SetAside: map[string]string{}, OtherColdDirs: map[string][]string{}}
	// Members may share a cold directory, and then see each other's subdirectories.
	inUse := map[string]bool{}
	for _, m := range members {
		inUse[path.Base(m.firstReport.ColdSubdir)] = true
	}
	for _, m := range members {
		id := m.node.ID
		result.Members = append(result.Members, id)
		result.ArchiveKeep = max(result.ArchiveKeep, m.firstReport.ArchiveKeep)
		if m.firstReport.SetAside != "" {
			result.SetAside[id] = m.firstReport.SetAside
		}
		for name := range strings.FieldsSeq(m.firstReport.OtherColdSubdirs) {
			if !inUse[name] {
				result.OtherColdDirs[id] = append(result.OtherColdDirs[id], path.Join(path.Dir(m.firstReport.ColdSubdir), name))
			}
		}
	}
	return result
}
