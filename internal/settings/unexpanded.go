package settings

import (
	"fmt"
	"path"
	"path/filepath"
	"regexp"
	"strings"

	"example.com/kvstore/lsm/vfs"
)

// shellSyntax lists what a shell or a template would have removed from a path.
var shellSyntax = []struct {
	pattern *regexp.Regexp
	problem string
}{
	{regexp.MustCompile(`^~`), "begins with ~, which only a shell expands"},
	{regexp.MustCompile(`["“”]|(^|[/\\])['‘’]`), "contains quotes, which only a shell removes"},
	{regexp.MustCompile(`\$[A-Za-z_{(]|%[A-Za-z_][\w()]*%|^%[A-Za-z]|\{\{|` + "`"), "contains an unexpanded variable"},
	{regexp.MustCompile(`^\pZ|\pZ$|\p{Cc}|\x{feff}|\x{200b}`), "has surrounding white space or an invisible character"},
	{regexp.MustCompile(` # `), "contains a comment"},
}

// CheckDirectory returns an error if the named flag takes a directory, and value is a path that was written for a shell
// and holds no data. Such a path would name another directory than the user meant, often outside their volume.
func CheckDirectory(fsys vfs.FS, flag, value string) error {
	dir := value
	dataDir := value
	switch flag {
	case "dir":
		// Other files do not show that a node has run here.
		dataDir = path.Join(value, "data")
	case "cold-dir":
	case "archive", "restore-from":
		if IsURL(value) {
			// The URL of a bucket yields no path, and an invalid URL is reported when it is opened.
			dir, _ = ParseDirectoryURL(value)
			dataDir = dir
		}
	default:
		return nil
	}
	problem := findShellSyntax(dir)
	if problem == "" {
		return nil
	}
	// A directory that cannot be listed holds no data that the node could use.
	if names, _ := fsys.List(dataDir); len(names) > 0 {
		return nil
	}
	if strings.HasPrefix(dir, "~") {
		return fmt.Errorf("%q %s; write the whole path, such as %s", dir, problem, exampleWithoutTilde(dir))
	}
	return fmt.Errorf("%q %s; write the whole path, and nothing else", dir, problem)
}

// findShellSyntax describes the first kind of shellSyntax in dir. It returns "" if there is none.
func findShellSyntax(dir string) string {
	for _, syntax := range shellSyntax {
		if syntax.pattern.MatchString(dir) {
			return syntax.problem
		}
	}
	return ""
}

// exampleWithoutTilde returns the path that the user probably meant by dir, which begins with ~.
func exampleWithoutTilde(dir string) string {
	user, rest, _ := strings.Cut(filepath.ToSlash(dir[1:]), "/")
	home, err := homeDir()
	if err != nil || user != "" {
		return path.Join("/home/USER", rest)
	}
	return filepath.Join(home, rest)
}
