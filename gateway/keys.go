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

func (c *call) handleGet() error {
	it, err := c.handler.kv.Get(&c.readClaim, c.key, c.level)
	if err != nil {
		if errors.Is(err, kvstore.ErrNotFound) {
			// Send a version even for a missing key. The client can pass it as the "replaces" parameter of a later
			// write, to supersede the key's tombstone.
			c.setETag(it.Version.String())
		}
		return err
	}
	tag := itemETag(it)
	if c.format == "json" || (c.format == "" && it.Conflicted()) {
		tag += expiryETagSuffix(it)
	}
	c.setETag(tag)
	if !it.Expires.IsZero() {
		c.w.Header().Set("Value-Expires", it.Expires.UTC().Format(time.RFC3339Nano))
	}
	if n := len(it.Siblings()); n > 0 {
		c.w.Header().Set("Siblings", strconv.Itoa(n))
	}
	c.setValueKindHeader(it.Value)
	switch {
	case !c.satisfiesIfMatch(it):
		return c.rejectFailedPrecondition(it)
	case c.clientHasCached(tag):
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

func (c *call) handlePut() error {
	value, err := c.readBodyAndReauthorize()
	if err == nil {
		err = c.rejectIfDelayedByProcessPause()
	}
	if err != nil {
		return err
	}
	var version kvstore.Version
	if c.isConditional() {
		version, err = c.writeConditionally(value)
	} else {
		version, err = c.handler.kv.Put(c.ctx, c.key, value, putOrDeleteOptions[kvstore.PutOption](&c.params)...)
	}
	if err == nil {
		c.setETag(version.String())
	}
	return c.acknowledgeWrite(err)
}

func (c *call) handleDelete() error {
	if err := c.rejectIfDelayedByProcessPause(); err != nil {
		return err
	}
	if c.isConditional() {
		_, err := c.writeConditionally(nil)
		return c.acknowledgeWrite(err)
	}
	return c.acknowledgeWrite(c.handler.kv.Delete(c.ctx, c.key, putOrDeleteOptions[kvstore.DeleteOption](&c.params)...))
}

func (c *call) handleTouch() error {
	toucher, ok := c.handler.kv.(kvstore.Toucher)
	switch {
	case !ok:
		return notImplemented("the store behind this gateway cannot renew values")
	case c.ttl == 0:
		return invalidf("give the new time to live, such as ?ttl=30m")
	}
	if err := c.rejectIfDelayedByProcessPause(); err != nil {
		return err
	}
	return c.acknowledgeWrite(toucher.Touch(c.ctx, c.key, c.ttl))
}

// itemETag returns the item's ETag without quotes. The tag is the version, plus the number of siblings with a TTL,
// because the version alone does not change when a sibling expires.
func itemETag(it kvstore.Item) string {
	expiring := 0
	for _, sibling := range it.Siblings() {
		if !sibling.Expires.IsZero() {
			expiring++
		}
	}
	if expiring == 0 {
		return it.Version.String()
	}
	return it.Version.String() + siblingCountSeparator + strconv.Itoa(expiring)
}

// expiryETagSuffix returns a hash of the item's expiry times, to append to the ETag of a JSON response. The
// response shows these times, and Touch can change them without changing the version. The suffix is used only to
// validate a client's cached copy (If-None-Match on a read).
func expiryETagSuffix(it kvstore.Item) string {
	var expiries []byte
	for i, value := range append([]kvstore.Item{it}, it.Siblings()...) {
		if !value.Expires.IsZero() {
			expiries = fmt.Appendf(expiries, "%d:%d,", i, value.Expires.UnixMilli())
		}
	}
	if expiries == nil {
		return ""
	}
	sum := sha256.Sum256(expiries)
	return fmt.Sprintf("%s%x", expiryHashSeparator, sum[:8])
}

// These separators mark the suffixes that may follow the version in an ETag. They never occur in a version itself.
const (
	siblingCountSeparator = "~"
	expiryHashSeparator   = siblingCountSeparator + "e"
)

func (c *call) setETag(tag string) { c.w.Header()["Etag"] = []string{`"` + tag + `"`} }
