package gateway

import (
	"errors"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/settings"
	"example.com/kvstore/report"
)

// params holds the parameters from a request's URL.
type params struct {
	key, format, prefix, cursor string
	group, cursorGroup          *report.Text // nil if absent; "" is a valid group
	ttlIfNone                   time.Duration
	returnCount                 bool
	keyInQuery, hasPrefix       bool
	level                       kvstore.Consistency
	ttl, timeout                time.Duration
	replaces                    kvstore.WriteOption
	sloppy, keepTTL, heartbeat  bool
	limit                       int
}

// parse parses a URL query. It rejects unknown parameters instead of ignoring them. Otherwise a typo in "ttl", for
// example, would silently store a value that never expires.
func (p *params) parse(query string, allowed []string) error {
	var seen uint
	for pair := range strings.SplitSeq(query, "&") {
		if pair == "" {
			continue
		}
		name, escaped, _ := strings.Cut(pair, "=")
		i := slices.Index(allowed, name)
		if i < 0 {
			return invalidf("unknown parameter %.40q; this request accepts %v, and a ? in a key is written %%3F", name, allowed)
		}
		if seen&(1<<i) != 0 {
			return invalidf("%s is given twice", name)
		}
		seen |= 1 << i
		value, err := url.QueryUnescape(escaped)
		if err != nil {
			return invalidf("%s: %v; a %% is written %%25", name, err)
		}
		if err := p.set(name, value); err != nil {
			return invalidf("%s is %.40q; %v", name, value, err)
		}
	}
	return nil
}

// set parses and stores one parameter. Its error tells the client what to send instead.
func (p *params) set(name, value string) (err error) {
	switch name {
	case "key":
		if p.key != "" {
			return errors.New("name the key in the path or in the query, not in both")
		}
		p.key = value
		p.keyInQuery = true
	case "group":
		p.group = new(report.Text(value))
	case "cursor_group":
		p.cursorGroup = new(report.Text(value))
	case "format":
		p.format = value
		if value != "json" && value != "raw" {
			return errors.New("use json or raw")
		}
	case "prefix":
		p.prefix = value
		p.hasPrefix = true
	case "cursor":
		p.cursor = value
	case "level":
		if value != "" {
			p.level, err = kvstore.ParseConsistency(value)
		}
	case "ttl":
		p.ttl, err = parseDuration(value)
	case "ttl_if_none":
		p.ttlIfNone, err = parseDuration(value)
	case "get":
		p.returnCount, err = parseBool(value)
	case "timeout":
		p.timeout, err = parseDuration(value)
	case "replaces":
		var v kvstore.Version
		if text, _, _ := strings.Cut(unquoteETag(value), siblingCountSeparator); text == "" || v.UnmarshalText([]byte(text)) != nil {
			return errors.New("use the ETag or the version of an earlier response")
		}
		p.replaces = kvstore.Replaces(v)
	case "sloppy":
		p.sloppy, err = parseBool(value)
	case "keep_ttl":
		p.keepTTL, err = parseBool(value)
	case "heartbeat":
		p.heartbeat, err = parseBool(value)
	case "limit":
		if p.limit, err = strconv.Atoi(value); err != nil || p.limit < 1 {
			return errors.New("use a number of at least 1")
		}
	}
	return err
}

func parseBool(s string) (bool, error) {
	if b, err := strconv.ParseBool(s); err == nil {
		return b, nil
	}
	return false, errors.New("use true or false")
}

func parseDuration(s string) (time.Duration, error) {
	if strings.Trim(s, "0123456789.") == "" {
		s += "s"
	}
	if d, err := settings.ParseDuration(s); err == nil && d >= time.Millisecond {
		return d, nil
	}
	return 0, errors.New("use seconds, or a duration such as 500ms or 1h30m, from 1ms to 292 years")
}

// unquoteETag strips the quotes from an ETag, and the W/ prefix that a proxy may have added.
func unquoteETag(etag string) string {
	return strings.Trim(strings.TrimPrefix(strings.TrimSpace(etag), "W/"), `"`)
}

// putOrDeleteOptions converts p to the options of a Put or a Delete. For a Delete, p must not have a TTL.
func putOrDeleteOptions[Option any](p *params) (opts []Option) {
	add := func(o any) { opts = append(opts, o.(Option)) }
	add(p.level)
	if p.ttl != 0 {
		add(kvstore.TTL(p.ttl))
	}
	if p.keepTTL {
		add(kvstore.KeepTTL)
	}
	if p.replaces != nil {
		add(p.replaces)
	}
	if p.sloppy {
		add(kvstore.Sloppy)
	}
	return opts
}
