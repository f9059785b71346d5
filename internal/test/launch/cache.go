package launch

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// programKey returns a hash of the files in sourceDir and the other inputs of their build.
func programKey(t testing.TB, sourceDir string, inputs []string) string {
	t.Helper()
	hash := sha256.New()
	fmt.Fprintf(hash, "%q", inputs)
	source := os.DirFS(sourceDir)
	require.NoError(t, fs.WalkDir(source, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		content, err := fs.ReadFile(source, name)
		fmt.Fprintf(hash, "%q%q", name, content)
		return err
	}))
	return fmt.Sprintf("%.12x", hash.Sum(nil))
}

// cachedProgram returns the path of the named program, and calls build unless the cache has it. A cache that cannot be
// written only costs time.
func cachedProgram(t testing.TB, name string, build func() (program string)) string {
	t.Helper()
	cache, err := os.UserCacheDir()
	if err != nil {
		return build()
	}
	cached := filepath.Join(cache, "kvstore-releases", name)
	if _, err := os.Stat(cached); err == nil {
		return cached
	}
	program := build()
	if err := copyProgram(cached, program); err != nil {
		t.Log("the program was not cached:", err)
	}
	return program
}

// copyProgram creates target by a rename, so that concurrent tests never run a partial copy.
func copyProgram(target, source string) error {
	content, err := os.ReadFile(source)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(target), 0o755); err != nil {
		return err
	}
	draft := fmt.Sprint(target, ".", os.Getpid())
	defer os.Remove(draft)
	if err := os.WriteFile(draft, content, 0o755); err != nil {
		return err
	}
	return os.Rename(draft, target)
}
