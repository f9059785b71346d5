package gateway

import (
	"strings"

	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/group"
)

// This file asks package access about a request.

// authorize refuses a request whose caller lacks a right to what its URL names. The keys in the body of a
// batch are left to authorizeKeys.
func (c *call) authorize() error {
	class, target := c.class, c.key
	switch {
	case strings.HasSuffix(c.route.path, "/"):
		if class == access.Write && (c.conditional() || c.keepTTL || c.tellsCount) {
			class = access.ReadWrite
		}
	case class == access.Follow && c.keyInQuery:
		class, target = access.Read, keyIn(c.group, c.key)
	case (class == access.Follow || class == access.List) && c.group != nil:
		target = group.Prefix(string(*c.group))
	case class == access.Follow || class == access.List:
		target = c.prefix
	case class == access.Read || class == access.Write:
		class = access.Status
	}
	return c.check(class, target)
}

// authorizedBody reads the body, and judges the request again: the grants may have changed while it arrived.
func (c *call) authorizedBody() ([]byte, error) {
	body, err := c.body()
	if err != nil {
		return nil, err
	}
	return body, c.authorize()
}

// authorizeKeys refuses a whole batch if its caller lacks the right to one of the keys.
func (c *call) authorizeKeys(keys ...string) error {
	for _, key := range keys {
		if err := c.check(c.class, key); err != nil {
			return err
		}
	}
	return nil
}

func (c *call) check(class access.Class, target string) error {
	if c.caller.May(class, target) { // which spares the name its allocation
		return nil
	}
	return c.caller.Check(c.r.Method+" "+c.route.path, class, target)
}
