package erase

import (
	"path"
	"strings"
	"time"

	"example.com/kvstore/internal/cluster"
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
func newResult(began time.Time, members []cluster.Node, firstStage []memberProgress) Result {
	result := Result{Began: began, SetAside: map[string]string{}, OtherColdDirs: map[string][]string{}}
	// Members may share a cold directory, and then see each other's subdirectories.
	inUse := map[string]bool{}
	for _, m := range firstStage {
		inUse[path.Base(m.report.ColdSubdir)] = true
	}
	for i, m := range firstStage {
		id := members[i].ID
		result.Members = append(result.Members, id)
		result.ArchiveKeep = max(result.ArchiveKeep, m.report.ArchiveKeep)
		if m.report.SetAside != "" {
			result.SetAside[id] = m.report.SetAside
		}
		for name := range strings.FieldsSeq(m.report.OtherColdSubdirs) {
			if !inUse[name] {
				result.OtherColdDirs[id] = append(result.OtherColdDirs[id], path.Join(path.Dir(m.report.ColdSubdir), name))
			}
		}
	}
	return result
}
