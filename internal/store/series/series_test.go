package series

import (
	"encoding/json"
	"io"
	"path"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/lsm/vfs"
)

func day(d int) time.Time { return time.Date(2026, 1, d, 0, 0, 0, 0, time.UTC) }

func diskWith(t *testing.T, dirs ...string) vfs.FS {
	disk := vfs.NewMem(1)
	for _, dir := range dirs {
		require.NoError(t, disk.MkdirAll(dir))
	}
	return disk
}

func TestListGoesByNumbers(t *testing.T) {
	disk := diskWith(t, "s/999999-20260109T000000Z", "s/1000000-20260101T000000Z", "s/1000001-20260102T000000Z/data/manifest",
		"s/.unfinished", "s/000003-20260103T000000Z.kept", "s/3-20260103T000000Z", "s/000004", "s/notes")
	backups, next, err := List(disk, "s", day(5).In(time.FixedZone("east", 3600)))
	require.NoError(t, err)
	require.Equal(t, []Backup{{Dir: "s/1000000-20260101T000000Z", Number: 1000000, Began: day(1)}, {Dir: "s/999999-20260109T000000Z", Number: 999999, Began: day(9)}}, backups)
	require.Equal(t, "s/1000002-20260105T000000Z", next)
}

func TestChoose(t *testing.T) {
	const a1, a2, b1 = "a/000001-20260101T000000Z", "a/000002-20260103T000000Z", "b/000001-20260103T000000Z"
	disk := diskWith(t, a1, a2, b1, "empty/"+LockName, "plain")
	for _, c := range []struct {
		dirs, want []string
		before     time.Time
		refusal    string
	}{
		{dirs: []string{"a", "b", "plain", "empty", a1}, want: []string{a2, b1, "plain", a1}},
		{dirs: []string{"a", "b"}, before: day(4), want: []string{a2, b1}},
		{dirs: []string{"a", "b"}, before: day(3).Add(time.Second / 2), want: []string{a1}},
		{dirs: []string{"a"}, before: day(1), refusal: "its oldest began at 2026-01-01T00:00:00Z"},
		{dirs: []string{"a", "plain"}, before: day(4), refusal: "plain holds none"},
		{dirs: []string{"empty"}, refusal: "no finished backup"},
	} {
		got, err := ChooseBackups(disk, c.dirs, c.before)
		require.Equal(t, c.want, got)
		if c.refusal == "" {
			require.NoError(t, err)
			continue
		}
		require.ErrorIs(t, err, errs.Invalid)
		require.ErrorContains(t, err, c.refusal)
	}
}

func TestChooseTakesTheNewest(t *testing.T) {
	type backup struct {
		number, day int
		Metadata
	}
	old, renewed := Metadata{Numbering: "old"}, Metadata{Numbering: "renewed"}
	complete := Metadata{Numbering: "old", Members: []string{"a", "b"}, Ready: true}
	lacking, alone, foreign := complete, complete, complete
	lacking.Lacking, alone.Members, foreign.ClusterID = 1, []string{"a"}, "another"
	for name, c := range map[string]struct {
		backups []backup
		before  time.Time
		want    []int // nil for a refusal
	}{
		"numbers began again":          {backups: []backup{{1, 1, old}, {2, 2, old}, {3, 3, old}, {1, 4, renewed}, {2, 5, renewed}}, want: []int{4}},
		"before, across numberings":    {backups: []backup{{3, 3, old}, {1, 4, renewed}, {2, 5, renewed}}, before: day(5), want: []int{1}},
		"after an earlier version":     {backups: []backup{{3, 3, Metadata{}}, {1, 4, renewed}}, want: []int{1}},
		"clock set back":               {backups: []backup{{1, 9, old}, {2, 2, old}}, want: []int{1}},
		"nothing tells which happened": {backups: []backup{{3, 3, Metadata{}}, {1, 4, Metadata{}}}},
		"newest lacks data":            {backups: []backup{{1, 1, complete}, {2, 2, complete}, {3, 3, lacking}, {4, 4, lacking}}, want: []int{3, 1}},
		"complete as a single node":    {backups: []backup{{1, 1, alone}, {2, 2, lacking}}, want: []int{1}},
		"complete in another cluster":  {backups: []backup{{1, 1, foreign}, {2, 2, lacking}}, want: []int{1}},
	} {
		t.Run(name, func(t *testing.T) {
			disk := diskWith(t)
			dirOf := func(b backup) string { return path.Join("s", backupName(uint64(b.number), day(b.day))) }
			for _, b := range c.backups {
				require.NoError(t, disk.MkdirAll(dirOf(b)))
				f, err := disk.Create(path.Join(dirOf(b), MetadataFileName))
				require.NoError(t, err)
				require.NoError(t, json.NewEncoder(io.NewOffsetWriter(f, 0)).Encode(b.Metadata))
				require.NoError(t, f.Close())
			}
			got, err := ChooseBackups(disk, []string{"s"}, c.before)
			if c.want == nil {
				require.ErrorContains(t, err, "name the one to use")
				return
			}
			require.NoError(t, err)
			var want []string
			for _, i := range c.want {
				want = append(want, dirOf(c.backups[i]))
			}
			require.Equal(t, want, got)
		})
	}
}
