//go:build system || invariants

package test

import (
	"debug/elf"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// An image is what a Dockerfile makes.
type image struct {
	root, user           string
	env, entrypoint, cmd []string
	// crashAfter makes it a bad version, whose process dies so long after each start. 0 is never.
	crashAfter time.Duration
}

const kvctlDockerfile, shopDockerfile = "deploy/Dockerfile", "examples/shop/Dockerfile"

var built = struct {
	sync.Mutex
	images map[string]*image
}{images: map[string]*image{}}

// buildImage follows a Dockerfile, once for all tests. The Go of this machine stands for the first stage.
func buildImage(t *testing.T, dockerfile string) *image {
	built.Lock()
	defer built.Unlock()
	if m := built.images[dockerfile]; m != nil {
		return m
	}
	clone, workdir, m := newClone(t), "", &image{root: newDir(t)}
	for line := range strings.Lines(read(t, clone, dockerfile)) {
		instruction, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		words := strings.Fields(rest)
		switch instruction {
		case "", "#", "EXPOSE", "VOLUME":
		case "FROM":
			if _, version, ok := strings.Cut(words[0], "golang:"); ok {
				require.Contains(t, read(t, repository, "cmd/kvctl/go.mod"), "\ngo "+version+".")
			}
		case "WORKDIR":
			workdir = rest
		case "RUN":
			shell(t, clone, rest)
		case "COPY":
			if words[0] != "--from=build" {
				break // the clone
			}
			from, to := clone+strings.TrimPrefix(words[len(words)-2], workdir), m.root+words[len(words)-1]
			require.NoError(t, os.MkdirAll(filepath.Dir(to), 0o755))
			must(t, "cp", "-R", from, to)
			if owner, ok := strings.CutPrefix(words[1], "--chown="); ok {
				must(t, "chown", "-R", owner, to)
			}
		case "ENV":
			m.env = append(m.env, words...)
		case "USER":
			m.user = rest
		case "ENTRYPOINT":
			require.NoError(t, json.Unmarshal([]byte(rest), &m.entrypoint))
		case "CMD":
			require.NoError(t, json.Unmarshal([]byte(rest), &m.cmd))
		default:
			t.Fatalf("the test does not know %s", instruction)
		}
	}
	built.images[dockerfile] = m
	return m
}

// A container has the files of an image, which it cannot change, and some mounts.
type container struct {
	host
	*process
	root, user string
	env        []string
}

// A mount puts a file or directory of the test at a path in a container.
type mount struct {
	from, to string
	readOnly bool
}

// run starts a container with the entrypoint and the arguments, or else the image's own.
func (m *image) run(t *testing.T, name string, h host, user string, env, args []string, mounts []mount) *container {
	c := &container{host: h, root: newDir(t), user: user, env: slices.Concat(m.env, env)}
	must(t, "cp", "-al", m.root+"/.", c.root)
	mounts = append(mounts, mount{from: "/proc", to: "/proc"})
	for _, at := range mounts {
		info, err := os.Stat(at.from)
		require.NoError(t, err)
		if info.IsDir() {
			require.NoError(t, os.MkdirAll(c.root+at.to, 0o755))
		} else {
			write(t, c.root+at.to, "", 0o644)
		}
	}
	mountAll(t, c.root, append([]mount{{c.root, "/", true}}, mounts...))
	if len(args) == 0 {
		args = m.cmd
	}
	c.process = start(t, name, c.exec(slices.Concat(m.entrypoint, args)...))
	if m.crashAfter > 0 {
		time.AfterFunc(m.crashAfter, c.kill)
	}
	return c
}

func mountAll(t *testing.T, root string, mounts []mount) {
	for _, at := range mounts {
		options := "bind"
		if at.readOnly {
			options = "bind,ro"
		}
		must(t, "mount", "-o", options, at.from, root+at.to)
	}
}

func (c *container) exec(args ...string) *exec.Cmd { return c.command(c.root, c.user, c.env, args...) }

func TestImage(t *testing.T) {
	t.Parallel()
	m := buildImage(t, kvctlDockerfile)
	program, err := elf.Open(m.root + "/usr/local/bin/kvctl")
	require.NoError(t, err)
	defer program.Close()
	libraries, err := program.ImportedLibraries()
	require.NoError(t, err)
	require.Empty(t, libraries)

	// Without any setting it is a single node, which only 'docker exec' reaches.
	n := newNetwork(t)
	c := m.run(t, "alone", n.plug(2), m.user, nil, nil, []mount{{m.newVolume(t, "/var/lib/kvstore"), "/var/lib/kvstore", false}})
	succeed(t, c.exec("kvctl", "wait", "--ready"), patience)
	succeed(t, c.exec("kvctl", "put", "a", "b"), patience)
	require.NoError(t, c.terminate(patience))

	// A directory that belongs to somebody else is the usual mistake with a container.
	c = m.run(t, "foreign", n.plug(3), m.user, nil, nil, []mount{{newDir(t), "/var/lib/kvstore", false}})
	text, err := output(c.exec("kvctl", "serve"), patience)
	require.Error(t, err)
	require.Contains(t, text, "the user that runs this process must be able to write there")
}

// newVolume makes a volume as Docker does, from what the image has at that path.
func (m *image) newVolume(t *testing.T, path string) string {
	dir := newDir(t) + "/volume"
	must(t, "cp", "-a", m.root+path, dir)
	return dir
}
