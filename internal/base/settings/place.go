package settings

import (
	"log/slog"
	"path"
	"strings"

	"example.com/kvstore/internal/base/filename"
	"example.com/kvstore/lsm/vfs"
)

// Place gives the full name of a node's directory, as vfs.Abs does.
//
// On Windows, versions up to 0.5.0 have put the files of //nas/share/app into \nas\share\app of the current
// drive. While they are there and the share has none, Place gives that directory and warns, since the
// node would otherwise begin empty.
func Place(log *slog.Logger, fsys vfs.FS, given string) string {
	full := vfs.Abs(fsys, given)
	former := legacyShareDir(filename.Here(), fsys, given, full)
	if former == "" {
		return full
	}
	former = vfs.Abs(fsys, former)
	log.Warn("kvstore: an earlier version has put the files of a network share on another drive, and they are used there; "+
		"stop the node, and move them or name that directory", "share", full, "directory", former)
	return former
}

// legacyShareDir gives the directory with the files that were meant for a share, or "" if there is none.
func legacyShareDir(system filename.Rules, fsys vfs.FS, given, full string) string {
	wasMisread := strings.HasPrefix(system.Volume(full), `\\`) && !strings.HasPrefix(given, `\\`)
	if !wasMisread {
		return ""
	}
	former := path.Clean(strings.ReplaceAll(full, `\`, "/"))
	there, _ := fsys.List(former) // What cannot be listed holds nothing of use.
	here, _ := fsys.List(full)
	if len(there) == 0 || len(here) > 0 {
		return ""
	}
	return former
}
