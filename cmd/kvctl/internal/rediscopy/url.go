package rediscopy

import (
	"cmp"
	"errors"
	"net"
	"net/url"
	"regexp"
	"strconv"
	"strings"
)

var (
	// urlShape matches any URL, and mistyped Redis URLs. If such an argument were taken for a file name, the error
	// about the missing file would print the URL's password.
	urlShape = regexp.MustCompile(`(?is)^\W*(\w[\w+.-]+://|rediss?(:/|(:|//).*@))|:.*@[^/\\]+:\d+(/\d*)?$`)
	// credentials matches a Redis URL in a message, up to the end of its password.
	credentials = regexp.MustCompile(`(?i)((?:redis|valkey)s?://).*@`)

	errBadURL = errors.New("the URL is invalid; use redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS")
)

// IsURL reports whether a command's argument is meant as a URL rather than as the name of a file.
func IsURL(arg string) bool { return urlShape.MatchString(arg) }

// HideCredentials removes the user and password from any Redis URL in a message.
func HideCredentials(message string) string {
	return credentials.ReplaceAllString(message, "$1***@")
}

// WithoutPassword removes the password from a valid Redis URL, and reports whether it had one. defaultPassword has
// the same meaning as for ParseURL.
func WithoutPassword(text, defaultPassword string) (_ string, hadPassword bool) {
	e, err := ParseURL(text, defaultPassword)
	at := strings.LastIndexByte(text, '@')
	if err != nil || at < 0 {
		return text, false
	}
	scheme, userAndPassword, _ := strings.Cut(text[:at], "://")
	user, password, _ := strings.Cut(userAndPassword, ":")
	if e.User == "" {
		return scheme + "://" + text[at+1:], true
	}
	return scheme + "://" + user + ":" + text[at:], password != ""
}

// An Endpoint is the content of a Redis URL.
type Endpoint struct {
	Addr           string
	User, Password string
	Database       int
	TLS            bool
}

// ParseURL parses a Redis URL. The given password applies if the URL has none. Errors never quote the URL.
func ParseURL(text, password string) (Endpoint, error) {
	e := Endpoint{Password: password}
	scheme, rest, _ := strings.Cut(strings.TrimSpace(text), "://")
	switch strings.ToLower(scheme) {
	case "redis", "valkey":
	case "rediss", "valkeys":
		e.TLS = true
	default:
		return Endpoint{}, errBadURL
	}
	// Split off the credentials first. url.Parse would take part of a password that contains a slash for the host.
	if at := strings.LastIndexByte(rest, '@'); at >= 0 {
		if err := e.setCredentials(rest[:at]); err != nil {
			return Endpoint{}, err
		}
		rest = rest[at+1:]
	}
	u, err := url.Parse("//" + rest)
	if err != nil || u.Hostname() == "" || strings.ContainsAny(rest, "?#") {
		return Endpoint{}, errBadURL
	}
	port := cmp.Or(u.Port(), "6379")
	_, badPort := strconv.ParseUint(port, 10, 16)
	database, badDatabase := strconv.ParseUint(cmp.Or(strings.Trim(u.Path, "/"), "0"), 10, 31)
	hasStrayColon := strings.Contains(u.Hostname(), ":") && !strings.HasPrefix(rest, "[")
	if badPort != nil || badDatabase != nil || hasStrayColon {
		return Endpoint{}, errBadURL
	}
	e.Addr = net.JoinHostPort(u.Hostname(), port)
	e.Database = int(database)
	return e, nil
}

func (e *Endpoint) setCredentials(text string) error {
	if !strings.Contains(text, ":") && e.Password == "" {
		// As in redis-cli, the WORD in redis://WORD@host is the password, not the user.
		text = ":" + text
	}
	user, password, _ := strings.Cut(text, ":")
	user, badUser := url.PathUnescape(user)
	password, badPassword := url.PathUnescape(password)
	if badUser != nil || badPassword != nil {
		return errors.New("the URL's user or password is invalid; write % as %25, or use --redis-password-file")
	}
	e.User = user
	e.Password = cmp.Or(password, e.Password)
	return nil
}
