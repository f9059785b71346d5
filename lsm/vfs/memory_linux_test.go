package vfs

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestContainerLimit(t *testing.T) {
	const mib = 1 << 20
	for name, c := range map[string]struct {
		files map[string]string
		limit int64
	}{
		"no files": {nil, 0},
		"version 2, from within": {map[string]string{
			"proc/self/cgroup": "0::/\n", "sys/fs/cgroup/memory.max": "536870912\n"}, 512 * mib},
		"version 2, the one above is lower": {map[string]string{
			"proc/self/cgroup":                        "0::/a/b/c\n",
			"sys/fs/cgroup/a/b/c/memory.max":          "max\n",
			"sys/fs/cgroup/a/b/memory.max":            "1073741824\n",
			"sys/fs/cgroup/a/memory.max":              "268435456\n",
			"sys/fs/cgroup/another/memory.max":        "1048576\n",
			"sys/fs/cgroup/memory/a/b/c/memory.limit": "1"}, 256 * mib},
		"version 2, throttled": {map[string]string{
			"proc/self/cgroup": "0::/a", "sys/fs/cgroup/a/memory.max": "max", "sys/fs/cgroup/a/memory.high": "134217728"}, 128 * mib},
		"version 1": {map[string]string{
			"proc/self/cgroup":                                  "5:cpu,cpuacct:/x\n4:hugetlb,memory:/a/b\n0::/\n",
			"sys/fs/cgroup/memory/memory.limit_in_bytes":        "9223372036854771712\n",
			"sys/fs/cgroup/memory/a/b/memory.limit_in_bytes":    "536870912\n",
			"sys/fs/cgroup/cpu,cpuacct/x/memory.limit_in_bytes": "1\n"}, 512 * mib},
		"version 1, from within, under the name outside": {map[string]string{
			"proc/self/cgroup": "4:memory:/docker/0123\n", "sys/fs/cgroup/memory/memory.limit_in_bytes": "536870912\n"}, 512 * mib},
		"version 1, limited by a hidden group above": {map[string]string{
			"sys/fs/cgroup/memory/memory.limit_in_bytes": "9223372036854771712\n",
			"sys/fs/cgroup/memory/memory.stat":           "rss 4096\nhierarchical_memory_limit 268435456\n"}, 256 * mib},
		"nonsense": {map[string]string{
			"proc/self/cgroup": "what\n::\n0::/../..\n", "sys/fs/cgroup/memory.max": "12 MB", "sys/fs/cgroup/memory.high": "-1",
			"sys/fs/cgroup/memory/memory.limit_in_bytes": "0"}, 0},
		"only the group is there": {map[string]string{"sys/fs/cgroup/memory.max": "536870912"}, 512 * mib},
	} {
		t.Run(name, func(t *testing.T) {
			root := t.TempDir()
			for name, text := range c.files {
				name = filepath.Join(root, name)
				require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
				require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
			}
			require.Equal(t, c.limit, containerLimit(root))
		})
	}
	require.Positive(t, OS.Memory())
}
