package settings

import (
	"errors"
	"fmt"
	"math"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"example.com/kvstore/internal/base/filename"
	"example.com/kvstore/lsm"
)

// SplitList splits a list of addresses at commas and white space.
func SplitList(s string) []string {
	return strings.FieldsFunc(s, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

// ReadSecretFile reads a secret from a file, and strips the surrounding white space and byte order mark that editors may
// add.
func ReadSecretFile(file string) (string, error) {
	b, err := readFile(file)
	secret := strings.TrimSpace(strings.TrimPrefix(string(b), "\ufeff"))
	if err == nil && secret == "" {
		err = errors.New("the file is empty")
	}
	return secret, err
}

var (
	sizeSyntax = regexp.MustCompile(`^([0-9.]+)\s*(?:([kmgtpe])(i?))?b?\s*$`)
	errSize    = errors.New("use a size such as 4096, 64MiB or 1.5GB")
)

// ParseSize parses a number of bytes, with or without a decimal or binary unit.
func ParseSize[T int | int64](s string) (T, error) {
	parts := sizeSyntax.FindStringSubmatch(strings.ToLower(s))
	if parts == nil {
		return 0, errSize
	}
	base := 1000.0
	if parts[3] != "" {
		base = 1024
	}
	n, err := strconv.ParseFloat(parts[1], 64)
	n *= math.Pow(base, float64(strings.Index(" kmgtpe", parts[2])))
	if err != nil || n >= math.MaxInt64 {
		return 0, errSize
	}
	size := int64(n)
	if int64(T(size)) != size {
		return 0, errors.New("use less than 2GiB on a 32-bit system")
	}
	return T(size), nil
}

// ParseSyncPolicy parses a sync policy: "always", "never" or an interval.
func ParseSyncPolicy(s string) (lsm.SyncPolicy, error) {
	switch d, err := ParseDuration(s); {
	case s == "always":
		return lsm.SyncAlways, nil
	case s == "never":
		return lsm.SyncNever, nil
	case err == nil && d > 0:
		return lsm.SyncEvery(d), nil
	}
	return lsm.SyncAlways, errors.New("use always, never, or an interval such as 1s")
}

// EnumParser returns a parser that selects one of the choices by name, ignoring case and separators.
func EnumParser[T fmt.Stringer](choices ...T) func(string) (T, error) {
	return func(s string) (none T, err error) {
		var names []string
		for _, c := range choices {
			if NormalizeName(s) == NormalizeName(c.String()) {
				return c, nil
			}
			names = append(names, strings.ReplaceAll(c.String(), " ", "-"))
		}
		return none, fmt.Errorf("use %s", strings.Join(names, " or "))
	}
}

// NormalizeName normalizes a setting's name so that node-id, NODE_ID and NodeID compare equal.
func NormalizeName(name string) string {
	return strings.ToLower(strings.NewReplacer("-", "", "_", "", " ", "").Replace(name))
}

// DefaultExpectedNodes returns the default for Options.Expect, the number of nodes needed to form a new cluster. It
// is the number of distinct seeds if all are fixed addresses and this node is among them, and 0 otherwise.
func DefaultExpectedNodes(seeds []string, listen, advertise string) int {
	seeds = slices.Compact(slices.Sorted(slices.Values(seeds)))
	isName := func(s string) bool { return strings.Contains(s, "://") }
	isSelf := func(s string) bool { return sameAddress(s, listen) || sameAddress(s, advertise) }
	if slices.ContainsFunc(seeds, isName) || !slices.ContainsFunc(seeds, isSelf) {
		return 0
	}
	return len(seeds)
}

func sameAddress(a, b string) bool {
	plain := strings.NewReplacer("localhost:", "127.0.0.1:")
	return strings.EqualFold(plain.Replace(a), plain.Replace(b))
}

// ParseDirectoryURL returns the path in a URL such as file:///mnt/archive. Its error does not quote the URL, which may
// contain credentials.
func ParseDirectoryURL(s string) (string, error) { return parseDirectoryURL(filename.HostSyntax(), s) }

func parseDirectoryURL(system filename.Syntax, s string) (string, error) {
	advice := "write a directory as file:///DIR, with three slashes and its full path"
	if system == filename.Windows {
		advice = "write a directory with its full path, as file:///C:/DIR or file://SERVER/SHARE/DIR"
		s = fixWindowsFileURL(strings.ReplaceAll(s, `\`, "/"))
	}
	u, err := url.Parse(s)
	if err != nil || u.Scheme != "file" || u.Path == "" || u.RawQuery != "" || u.Fragment != "" {
		return "", errors.New(advice)
	}
	if u.Host != "" && u.Host != "localhost" {
		// A host of "." or ".." is really the start of a relative path.
		isServer := strings.Trim(u.Host, ".") != ""
		namesShare := system == filename.Windows && u.User == nil && !strings.Contains(u.Host, ":") && u.Path != "/" && isServer
		if !namesShare {
			return "", errors.New(advice)
		}
		return "//" + u.Host + u.Path, nil
	}
	if onVolume := strings.TrimPrefix(u.Path, "/"); system.Volume(onVolume) != "" {
		return onVolume, nil
	}
	return u.Path, nil
}

// fixWindowsFileURL adds the missing third slash to a URL like file://C:/dir, which a Windows shell produces from
// file://$PWD.
func fixWindowsFileURL(s string) string {
	name, isFile := strings.CutPrefix(s, "file://")
	if isFile && filename.Windows.Volume(name) != "" {
		return "file:///" + name
	}
	return s
}

// ParseTime parses a time in RFC 3339 format.
func ParseTime(s string) (time.Time, error) {
	at, err := time.Parse(time.RFC3339, s)
	if err != nil || at.IsZero() {
		return at, errors.New("give a time with its zone, such as 2026-01-02T09:00:00Z")
	}
	return at, nil
}

// SecretsToBytes returns the non-empty secrets as byte slices.
func SecretsToBytes(secrets ...string) (keys [][]byte) {
	for _, s := range secrets {
		if s != "" {
			keys = append(keys, []byte(s))
		}
	}
	return keys
}
