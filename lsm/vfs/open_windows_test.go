package vfs

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/windows"
)

func createEmpty(t *testing.T, name string) {
	f, err := OS.Create(name)
	require.NoError(t, err)
	require.NoError(t, f.Close())
}

// holdAlone opens a file as another program does that shares it with nobody.
func holdAlone(t *testing.T, name string) (release func()) {
	handle, err := windows.CreateFile(windows.StringToUTF16Ptr(name), windows.GENERIC_READ, 0, nil, windows.OPEN_EXISTING, 0, 0)
	require.NoError(t, err)
	return func() { windows.CloseHandle(handle) }
}

func TestOSWaitsForAnotherProgram(t *testing.T) {
	for op, do := range map[string]func(name string) error{
		"remove":  OS.Remove,
		"rename":  func(name string) error { return OS.Rename(name, name+".other") },
		"replace": func(name string) error { return OS.Rename(name+".other", name) },
		"open": func(name string) error {
			f, err := OS.OpenReadWrite(name)
			if err != nil {
				return err
			}
			return f.Close()
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			name := filepath.Join(t.TempDir(), "a")
			createEmpty(t, name)
			createEmpty(t, name+".other")
			release := holdAlone(t, name)
			require.Error(t, do(name), "%s waits for ever", op)
			time.AfterFunc(50*time.Millisecond, release)
			require.NoError(t, do(name), op)
		})
	}
}

func TestOSLetsOthersRemoveALinkOfAnOpenFile(t *testing.T) {
	name := filepath.Join(t.TempDir(), "a")
	f, err := OS.Create(name)
	require.NoError(t, err)
	defer f.Close()
	require.NoError(t, OS.Link(name, name+".link"))
	require.NoError(t, os.Remove(name+".link"))
}

func TestOSTakesLongNames(t *testing.T) {
	dir := path.Join(Abs(OS, t.TempDir()), strings.Repeat("d", 150), strings.Repeat("e", 150))
	require.NoError(t, MakeDir(OS, dir))
	createEmpty(t, path.Join(dir, "a"))
	require.NoError(t, OS.Rename(path.Join(dir, "a"), path.Join(dir, "b")))
	require.NoError(t, OS.Remove(path.Join(dir, "b")))
}

func TestOSTakesADriveForItsRoot(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	createEmpty(t, "only-in-the-working-directory")
	names, err := OS.List(filepath.VolumeName(dir))
	require.NoError(t, err)
	require.NotContains(t, names, "only-in-the-working-directory")
	_, err = OS.Stat(path.Join(Abs(OS, filepath.VolumeName(dir)), "only-in-the-working-directory"))
	require.NotErrorIs(t, err, fs.ErrNotExist, "a user's bare drive is its working directory")
}

func TestOSTellsItsMemory(t *testing.T) { require.Greater(t, OS.Memory(), int64(64<<20)) }
