package gateway

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"example.com/kvstore"
)

func (c *call) get() error {
	it, err := c.handler.kv.Get(&c.reading, c.key, c.level)
	if err != nil {
		if errors.Is(err, kvstore.ErrNotFound) {
			c.setETag(it.Version.String()) // of the tombstone, for ?replaces=
		}
		return err
	}
	tag := tagOf(it)
	if c.format == "json" || (c.format == "" && it.Conflicted()) {
		tag += expiriesOf(it)
	}
	c.setETag(tag)
	if !it.Expires.IsZero() {
		c.w.Header().Set("Value-Expires", it.Expires.UTC().Format(time.RFC3339Nano))
	}
	if n := len(it.Siblings()); n > 0 {
		c.w.Header().Set("Siblings", strconv.Itoa(n))
	}
	c.setKind(it.Value)
	switch {
	case !c.ifMatch(it):
		return c.preconditionFailed(it)
	case c.callerHas(tag):
		c.w.Header().Set("Cache-Control", "no-cache")
		c.w.WriteHeader(http.StatusNotModified)
		return nil
	case c.format == "" && it.Conflicted():
		return c.sendItem(http.StatusMultipleChoices, it)
	case c.format == "json":
		return c.sendItem(http.StatusOK, it)
	}
	return c.send(http.StatusOK, "application/octet-stream", it.Value)
}

func (c *call) put() error {
	value, err := c.authorizedBody()
	if err == nil {
		err = c.checkLate()
	}
	if err != nil {
		return err
	}
	var version kvstore.Version
	if c.conditional() {
		version, err = c.writeIf(value)
	} else {
		version, err = c.handler.kv.Put(c.ctx, c.key, value, writeOptions[kvstore.PutOption](&c.params)...)
	}
	if err == nil {
		c.setETag(version.String())
	}
	return c.acknowledge(err)
}

func (c *call) delete() error {
	if err := c.checkLate(); err != nil {
		return err
	}
	if c.conditional() {
		_, err := c.writeIf(nil)
		return c.acknowledge(err)
	}
	return c.acknowledge(c.handler.kv.Delete(c.ctx, c.key, writeOptions[kvstore.DeleteOption](&c.params)...))
}

func (c *call) touch() error {
	toucher, ok := c.handler.kv.(kvstore.Toucher)
	switch {
	case !ok:
		return notImplemented("the store behind this gateway cannot renew values")
	case c.ttl == 0:
		return invalidf("give the new time to live, such as ?ttl=30m")
	}
	if err := c.checkLate(); err != nil {
		return err
	}
	return c.acknowledge(toucher.Touch(c.ctx, c.key, c.ttl))
}

// tagOf gives the text of an item's ETag, which is its version. That stays the same when a sibling
// expires, so the number of those that will is added.
func tagOf(it kvstore.Item) string {
	expiring := 0
	for _, sibling := range it.Siblings() {
		if !sibling.Expires.IsZero() {
			expiring++
		}
	}
	if expiring == 0 {
		return it.Version.String()
	}
	return it.Version.String() + expiringMark + strconv.Itoa(expiring)
}

// expiriesOf continues the ETag of an item's JSON, which shows expiries that a touch changes without
// changing the version. Only the If-None-Match of a read looks at this part.
func expiriesOf(it kvstore.Item) string {
	var moments []byte
	for i, value := range append([]kvstore.Item{it}, it.Siblings()...) {
		if !value.Expires.IsZero() {
			moments = fmt.Appendf(moments, "%d:%d,", i, value.Expires.UnixMilli())
		}
	}
	if moments == nil {
		return ""
	}
	sum := sha256.Sum256(moments)
	return fmt.Sprintf("%s%x", expiriesMark, sum[:8])
}

// The marks are in no version.
const (
	expiringMark = "~"
	expiriesMark = expiringMark + "e"
)

func (c *call) setETag(tag string) { c.w.Header()["Etag"] = []string{`"` + tag + `"`} }
