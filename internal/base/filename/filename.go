// Package filename normalizes file names so that package path can handle them, even on Windows.
//
// A name from the user passes through ToPortable once, where it enters the store. After that its elements are
// separated by slashes. A Windows volume name keeps its backslashes, so that package path treats it as one element
// and does not collapse the two separators that start a network share:
//
//	N:\kv\archive            N:/kv/archive
//	//nas/share/app/data     \\nas\share/app/data
//
// The path.Dir of N:/kv is then N:, which stands for the root of that drive. ToNative converts a name back for
// system calls.
package filename

import (
	"path"
	"runtime"
	"strings"
)

// A Syntax is an operating system's way of writing file names. It is a run-time value so that both syntaxes can be
// tested on any system.
type Syntax int

const (
	// Unix file names need no conversion.
	Unix Syntax = iota
	// Windows file names may start with a volume, and may use slashes or backslashes.
	Windows
)

// HostSyntax returns the file name syntax of the running operating system.
func HostSyntax() Syntax {
	if runtime.GOOS == "windows" {
		return Windows
	}
	return Unix
}

// ToPortable converts a user's file name to slash-separated form, using the syntax of the running operating system.
func ToPortable(name string) string { return HostSyntax().ToPortable(name) }

// ToPortableNames returns a new slice with each file name converted to slash-separated form.
func ToPortableNames(names []string) (portable []string) {
	for _, name := range names {
		portable = append(portable, ToPortable(name))
	}
	return portable
}

// ToPortable converts a user's file name to the slash-separated form that package path expects. A relative name stays
// relative.
func (s Syntax) ToPortable(name string) string {
	if s == Unix {
		return name
	}
	volume := s.Volume(name)
	rest := strings.ReplaceAll(name[len(volume):], `\`, "/")
	switch {
	case strings.HasPrefix(rest, "/"):
		// Resolve ".." elements before the volume is prepended. Otherwise a later path.Clean could remove the
		// volume, as in "C:/..".
		rest = path.Clean(rest)
	case rest == "" && isDrive(volume):
		// A bare drive such as "C:" means the working directory on that drive, not its root.
		rest = "."
	}
	return volume + rest
}

// ToNative converts a slash-separated file name to the form that the operating system expects.
func (s Syntax) ToNative(name string) string {
	if s == Unix {
		return name
	}
	if s.IsVolume(name) {
		name += "/"
	}
	return strings.ReplaceAll(name, "/", `\`)
}

// Volume returns the drive or network share at the start of name, written with backslashes, or "" if there is none.
func (s Syntax) Volume(name string) string {
	if s == Unix {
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
	// The volume has two elements, as in \\server\share and \\?\C:, or four, as in \\?\UNC\server\share.
	count := 2
	if len(elements) > 2 && (elements[0] == "?" || elements[0] == ".") && strings.EqualFold(elements[1], "UNC") {
		count = 4
	}
	return `\\` + strings.Join(elements[:min(count, len(elements))], `\`)
}

// IsVolume reports whether name, a result of ToPortable, is just a drive or a network share. Such a name has no
// parent directory, so path.Dir must not be used to find one.
func (s Syntax) IsVolume(name string) bool { return name != "" && len(s.Volume(name)) == len(name) }

func isDrive(s string) bool {
	return len(s) == 2 && s[1] == ':' && (('a' <= s[0] && s[0] <= 'z') || ('A' <= s[0] && s[0] <= 'Z'))
}
