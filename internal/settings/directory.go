package settings

import (
	"log/slog"
	"path"
	"strings"

	"example.com/kvstore/internal/base/filename"
	"example.com/kvstore/lsm/vfs"
)

// ResolveDir returns the absolute path of a node's directory, like vfs.Abs.
//
// On Windows, versions up to 0.5.0 mistakenly stored the files for //nas/share/app in \nas\share\app on the current
// drive. If files are there and the share has none, ResolveDir logs a warning and returns that local directory,
// because the node would otherwise start empty.
func ResolveDir(log *slog.Logger, fsys vfs.FS, given string) string {
	full := vfs.Abs(fsys, given)
	former := findLegacyDirForUNCPath(filename.HostSyntax(), fsys, given, full)
	if former == "" {
		return full
	}
	former = vfs.Abs(fsys, former)
	log.Warn("kvstore: an earlier version put the files of a network share on another drive, and they are used there; "+
		"stop the node, and move them or name that directory", "share", full, "directory", former)
	return former
}

// findLegacyDirForUNCPath works around a Windows bug of versions up to 0.5.0, which stored the files for
// //nas/share/app in \nas\share\app on the current drive. It returns that local directory if it has files and the
// network share has none, and "" otherwise.
func findLegacyDirForUNCPath(system filename.Syntax, fsys vfs.FS, givenPath, absPath string) string {
	wasMisread := strings.HasPrefix(system.Volume(absPath), `\\`) && !strings.HasPrefix(givenPath, `\\`)
	if !wasMisread {
		return ""
	}
	former := path.Clean(strings.ReplaceAll(absPath, `\`, "/"))
	// Treat a directory that cannot be listed as empty.
	there, _ := fsys.List(former)
	here, _ := fsys.List(absPath)
	if len(there) == 0 || len(here) > 0 {
		return ""
	}
	return former
}
