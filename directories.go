package kvstore

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"example.com/kvstore/lsm/vfs"
)

// withFullNames gives dir, and a copy of the options, with names that outlast a change of the working directory.
func withFullNames(dir string, o *Options) (string, *Options) {
	full := *cmp.Or(o, &Options{})
	fsys := full.withDefaults(dir).FS
	full.ColdDir = vfs.Abs(fsys, full.ColdDir)
	if full.RestoreFrom != nil {
		from := *full.RestoreFrom
		from.Backups = slices.Clone(from.Backups)
		for i, source := range from.Backups {
			from.Backups[i] = vfs.Abs(fsys, source)
		}
		full.RestoreFrom = &from
	}
	return vfs.Abs(fsys, dir), &full
}

// A renamedError is an error of Open that names the directory as its caller did, since its advice is
// to be typed in the same place.
type renamedError struct {
	error
	full, given string
}

func (e *renamedError) Error() string {
	whole, err := regexp.Compile(`(^|[\s'"])` + regexp.QuoteMeta(e.full) + `($|[\s'"/:;,])`)
	if err != nil { // the name is not in UTF-8
		return e.error.Error()
	}
	return whole.ReplaceAllStringFunc(e.error.Error(), func(match string) string {
		return strings.Replace(match, e.full, e.given, 1)
	})
}

func (e *renamedError) Unwrap() error { return e.error }
