package settings

import (
	"errors"
	"net/url"
	"path/filepath"
	"strings"
	"time"
)

// Directory reads a URL such as file:///mnt/archive. Its error does not repeat the text, which may have credentials.
func Directory(s string) (string, error) {
	u, err := url.Parse(s)
	if err != nil || u.Scheme != "file" || u.Host != "" && u.Host != "localhost" || u.Path == "" || u.RawQuery != "" || u.Fragment != "" {
		return "", errors.New("write a directory as file:///DIR, with three slashes and its whole path")
	}
	if drive := strings.TrimPrefix(u.Path, "/"); filepath.VolumeName(drive) != "" {
		return drive, nil
	}
	return u.Path, nil
}

// Time reads one in RFC 3339.
func Time(s string) (time.Time, error) {
	at, err := time.Parse(time.RFC3339, s)
	if err != nil || at.IsZero() {
		return at, errors.New("give a time with its zone, such as 2026-01-02T09:00:00Z")
	}
	return at, nil
}

// Keys are those of the secrets that are given.
func Keys(secrets ...string) (keys [][]byte) {
	for _, s := range secrets {
		if s != "" {
			keys = append(keys, []byte(s))
		}
	}
	return keys
}
