package limits

import (
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// A container is a system whose memory is that of its lowest limit.
type container struct{ vfs.FS }

func (container) Memory() int64 { return 100_000 }

func TestNearestMemory(t *testing.T) {
	const own = 10 << 10
	for name, c := range map[string]struct {
		files      map[string]string
		used, most int64
	}{
		"no container": {nil, own, 100_000},
		"sockets, tmpfs and other processes count, and cached files do not": {map[string]string{
			"/sys/fs/cgroup/memory.max":  "100000\n",
			"/sys/fs/cgroup/memory.stat": "anon 40000\nfile 39000\nsock 20000\nshmem 30000\ninactive_anon 70000\nslab_reclaimable 900\n",
		}, 90_000, 100_000},
		"version 1": {map[string]string{
			"/proc/self/cgroup":                             "4:memory:/a\n",
			"/sys/fs/cgroup/memory/memory.limit_in_bytes":   "9223372036854771712\n",
			"/sys/fs/cgroup/memory/memory.stat":             "total_rss 5000000\n",
			"/sys/fs/cgroup/memory/a/memory.limit_in_bytes": "100000\n",
			"/sys/fs/cgroup/memory/a/memory.stat":           "rss 1\ntotal_cache 50000\ntotal_rss 40000\ntotal_shmem 30000\n",
		}, 70_000, 100_000},
		"a higher limit above is nearer": {map[string]string{
			"/proc/self/cgroup":              "0::/a/b\n",
			"/sys/fs/cgroup/a/b/memory.max":  "100000\n",
			"/sys/fs/cgroup/a/b/memory.stat": "anon 20000\n",
			"/sys/fs/cgroup/a/memory.max":    "200000\n",
			"/sys/fs/cgroup/a/memory.stat":   "anon 190000\n",
		}, 190_000, 200_000},
		"the group does not tell its use": {map[string]string{"/sys/fs/cgroup/memory.max": "100000\n"}, own, 100_000},
	} {
		t.Run(name, func(t *testing.T) {
			system := container{vfs.NewMem(1)}
			write(t, system, "/proc/self/status", "Name:\tkvctl\nRssAnon:\t      10 kB\n")
			for name, text := range c.files {
				write(t, system, name, text)
			}
			used, most := tightestMemoryLimit(system)
			require.Equal(t, []int64{c.used, c.most}, []int64{used, most})
		})
	}
}

func write(t *testing.T, system vfs.FS, name, text string) {
	require.NoError(t, system.MkdirAll(path.Dir(name)))
	f, err := system.Create(name)
	require.NoError(t, err)
	defer f.Close()
	_, err = f.WriteAt([]byte(text), 0)
	require.NoError(t, err)
}
