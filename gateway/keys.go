package gateway

import (
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore"
)

func (c *call) get() error {
	it, err := c.kv.Get(c.ctx, c.key, c.level)
	if err != nil {
		if errors.Is(err, kvstore.ErrNotFound) {
			c.setETag(it.Version) // of the tombstone, for ?replaces=
		}
		return err
	}
	version := c.setETag(it.Version)
	if !it.Expires.IsZero() {
		c.w.Header().Set("Value-Expires", it.Expires.UTC().Format(time.RFC3339Nano))
	}
	if n := len(it.Siblings()); n > 0 {
		c.w.Header().Set("Siblings", strconv.Itoa(n))
	}
	c.setKind(it.Value)
	switch {
	case c.callerHas(version):
		c.w.WriteHeader(http.StatusNotModified)
		return nil
	case c.format == "" && it.Conflicted():
		return c.sendJSON(http.StatusMultipleChoices, itemOf(it))
	case c.format == "json":
		return c.sendJSON(http.StatusOK, itemOf(it))
	}
	return c.send(http.StatusOK, "application/octet-stream", it.Value)
}

func (c *call) put() error {
	value, err := c.body()
	if err != nil {
		return err
	}
	version, err := c.kv.Put(c.ctx, c.key, value, writeOptions[kvstore.PutOption](&c.params)...)
	if err == nil {
		c.setETag(version)
	}
	return c.acknowledge(err)
}

func (c *call) delete() error {
	return c.acknowledge(c.kv.Delete(c.ctx, c.key, writeOptions[kvstore.DeleteOption](&c.params)...))
}

// setETag returns the version's text.
func (c *call) setETag(v kvstore.Version) string {
	version := v.String()
	c.w.Header()["Etag"] = []string{`"` + version + `"`}
	return version
}

// callerHas reports whether If-None-Match names the version.
func (c *call) callerHas(version string) bool {
	for _, line := range c.r.Header["If-None-Match"] {
		for etag := range strings.SplitSeq(line, ",") {
			if etag == "*" || versionIn(etag) == version {
				return true
			}
		}
	}
	return false
}
