package settings

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/filename"
	"example.com/kvstore/internal/store/series"
	"example.com/kvstore/lsm/vfs"
)

// BackupDirsAt returns the per-node backup directories that a path or URL refers to, or nil if it refers to an
// archive.
func BackupDirsAt(source string) []string {
	dir, err := ParseDirectoryURL(source)
	if !IsURL(source) {
		dir = source
		err = nil
	}
	if err != nil || containsArchive(dir) {
		return nil
	}
	dirs := ExpandBackupSets([]string{dir})
	if IsURL(source) && dirs[0] == dir && !containsIncrementalBackups(dir) && !series.IsEngineDir(vfs.OS, filepath.Join(dir, "data")) {
		return nil
	}
	return dirs
}

// IsURL reports whether s is meant as a URL, and not as a path.
func IsURL(s string) bool { return strings.Contains(s, "://") || strings.HasPrefix(s, "file:/") }

// containsArchive reports whether dir contains any archive objects.
func containsArchive(dir string) bool {
	// Ignore the error, which is reported when the directory is actually read.
	entries, _ := os.ReadDir(dir)
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool {
		_, ok := archive.ParseName(e.Name())
		return ok
	})
}

// containsIncrementalBackups reports whether a user-supplied directory contains incremental backups.
func containsIncrementalBackups(dir string) bool {
	return series.IsIncrementalBackupDir(vfs.OS, filename.ToPortable(dir))
}

// ExpandBackupSets replaces each directory written by 'backup --all' with its per-member subdirectories.
func ExpandBackupSets(dirs []string) (expanded []string) {
	isCopy := func(dir string) bool {
		_, err := os.Stat(filepath.Join(dir, "data"))
		return err == nil
	}
	isMember := func(dir string) bool { return isCopy(dir) || containsIncrementalBackups(dir) }
	for _, dir := range dirs {
		var inside []string
		// Ignore the error, which is reported when the backup is actually read.
		entries, _ := os.ReadDir(dir)
		for _, e := range entries {
			name := filepath.Join(dir, e.Name())
			// Include dangling symlinks, so that an unmounted volume is reported.
			info, err := os.Stat(name)
			if (err != nil || info.IsDir()) && e.Name() != "lost+found" && !strings.HasPrefix(e.Name(), ".") {
				inside = append(inside, name)
			}
		}
		data := filepath.Join(dir, "data")
		ofNodeNamedData := isMember(data) && !series.IsEngineDir(vfs.OS, data)
		if containsIncrementalBackups(dir) || (isCopy(dir) && !ofNodeNamedData) || !slices.ContainsFunc(inside, isMember) {
			inside = []string{dir}
		}
		expanded = append(expanded, inside...)
	}
	return expanded
}
