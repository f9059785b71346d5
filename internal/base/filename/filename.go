// Package filename spells the names of files so that package path works on them, also on Windows.
//
// A name that a user has written passes Portable once, where it enters the store. From there on its
// elements are separated by slashes. The volume of Windows keeps its backslashes, so that package path
// takes it for one element, and does not make one slash of the two in front of a share:
//
//	N:\kv\archive            N:/kv/archive
//	//nas/share/app/data     \\nas\share/app/data
//
// The path.Dir of N:/kv is then N:, which stands for the root of that drive. Native gives the name that
// the system is called with.
package filename

import (
	"path"
	"runtime"
	"strings"
)

// Rules are how a system writes names. They are a value, so that each system can test those of the other.
type Rules int

const (
	// Unix has names that are portable as they are.
	Unix Rules = iota
	// Windows has volumes, and takes both kinds of slashes.
	Windows
)

// Here gives the rules of this system.
func Here() Rules {
	if runtime.GOOS == "windows" {
		return Windows
	}
	return Unix
}

// Portable is Rules.Portable on this system.
func Portable(name string) string { return Here().Portable(name) }

// AllPortable gives a new slice with each of the names made portable.
func AllPortable(names []string) (portable []string) {
	for _, name := range names {
		portable = append(portable, Portable(name))
	}
	return portable
}

// Portable spells a name as a user writes it for package path. A relative name stays relative.
func (r Rules) Portable(name string) string {
	if r == Unix {
		return name
	}
	volume := r.Volume(name)
	rest := strings.ReplaceAll(name[len(volume):], `\`, "/")
	switch {
	case strings.HasPrefix(rest, "/"):
		rest = path.Clean(rest) // A later path.Clean would let ".." take the volume away.
	case rest == "" && isDrive(volume):
		rest = "." // The user means the working directory of that drive, not its root.
	}
	return volume + rest
}

// Native spells a portable name for the system.
func (r Rules) Native(name string) string {
	if r == Unix {
		return name
	}
	if r.IsVolume(name) {
		name += "/"
	}
	return strings.ReplaceAll(name, "/", `\`)
}

// Volume gives the drive or the share that a name begins with, with backslashes, or "" if it has none.
func (r Rules) Volume(name string) string {
	if r == Unix {
		return ""
	}
	if len(name) >= 2 && isDrive(name[:2]) {
		return name[:2]
	}
	rest, isShare := strings.CutPrefix(strings.ReplaceAll(name, "/", `\`), `\\`)
	if !isShare {
		return ""
	}
	elements := strings.Split(rest, `\`)
	count := 2 // These are a server and a share, or the ? and the drive of a long name.
	if len(elements) > 2 && (elements[0] == "?" || elements[0] == ".") && strings.EqualFold(elements[1], "UNC") {
		count = 4
	}
	return `\\` + strings.Join(elements[:min(count, len(elements))], `\`)
}

// IsVolume reports whether a portable name is only a volume. No directory is above it, whatever path.Dir says.
func (r Rules) IsVolume(name string) bool { return name != "" && len(r.Volume(name)) == len(name) }

func isDrive(s string) bool {
	return len(s) == 2 && s[1] == ':' && (('a' <= s[0] && s[0] <= 'z') || ('A' <= s[0] && s[0] <= 'Z'))
}
