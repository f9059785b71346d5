package access

import (
	"fmt"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/group"
)

// A Class says which right an operation needs. The zero Class is refused to everybody, so an
// operation that was given none is of no use until it has one.
type Class uint8

// The classes.
const (
	// Open needs nothing. It is for what tells nothing, or continues a call that is judged itself.
	Open Class = iota + 1
	// Status needs any grant. It shows no key.
	Status
	// Read, Write and ReadWrite need those rights to a key. A write whose answer depends on what the key
	// holds is ReadWrite.
	Read
	Write
	ReadWrite
	// List needs the right to read some of the keys with a prefix. Its results go through Caller.Sees.
	List
	// Follow needs the right to read all keys with a prefix. A watch is not filtered as a List is, since its
	// cursor and its memory would still depend on the other keys.
	Follow
	// Admin needs Grant.Admin.
	Admin
)

// ErrDenied is client.ErrDenied.
var ErrDenied error = denied{}

type denied struct{}

func (denied) Error() string { return "kvstore: access denied" }
func (denied) Unwrap() error { return errs.Invalid }

// ErrRevoked is the ErrDenied of a caller whom no grant knows any more.
var ErrRevoked = fmt.Errorf("%w: the node's grants no longer admit this caller; connect with a token that they have", ErrDenied)

// A Caller is who has sent a request. It is immutable. The zero Caller has no rights.
type Caller struct {
	judge    *Judge
	from     Origin
	token    digest
	subjects []string // of its certificate, the most specific first
	fallback *rights  // while the node has no grants, or always if it is trusted
	trusted  bool
}

// rights is nil for a caller who is not admitted.
func (c *Caller) rights() *rights {
	if c.trusted || c.judge == nil {
		return c.fallback
	}
	p := c.judge.policy.Load()
	if p == nil {
		return c.fallback
	}
	for _, subject := range c.subjects {
		if r := p.bySubject[subject]; r != nil {
			return r
		}
	}
	return p.byToken.find(&c.token)
}

// Admitted reports whether the caller may be connected at all.
func (c *Caller) Admitted() bool { return c.rights() != nil }

// Grant is the name of the grant that gives the caller its rights, or "" if none does.
func (c *Caller) Grant() string {
	if r := c.rights(); r != nil && r != c.fallback {
		return r.name
	}
	return ""
}

// SeesAll reports whether the caller may read every key.
func (c *Caller) SeesAll() bool { return c.May(Follow, "") }

// Readable gives the prefixes of the keys that the caller may read, sorted.
func (c *Caller) Readable() []string {
	if r := c.rights(); r != nil {
		return r.read.list()
	}
	return nil
}

// HasAll reports whether the caller may read and write every key.
func (c *Caller) HasAll() bool {
	r := c.rights()
	return r != nil && r.read.coverAll() && r.write.coverAll()
}

// Sees reports whether a listing may show the caller a key.
func (c *Caller) Sees(key string) bool { return c.May(Read, key) }

// Narrow gives the prefix for which a listing should ask the owners, so that they leave out as many hidden
// keys as one prefix can. Its results still go through Sees. A listing of all keys stays one, since the keys
// of groups do not begin with the names by which they are judged.
func (c *Caller) Narrow(prefix string) string {
	if prefix == "" {
		return ""
	}
	longer, _ := c.NarrowUngrouped(prefix)
	return longer
}

// NarrowUngrouped is Narrow for a listing that leaves groups out. It is not ok if that can show nothing.
func (c *Caller) NarrowUngrouped(prefix string) (longer string, ok bool) {
	r := c.rights()
	if r == nil {
		return prefix, false
	}
	return r.read.narrow(prefix)
}

// May reports whether the caller has the right of a class. The target is a key, or for List and Follow
// a prefix, which may be that of a group.
func (c *Caller) May(class Class, target string) bool {
	return class == Open || c.rights().allow(class, target)
}

func (r *rights) allow(class Class, target string) bool {
	if r == nil {
		return false
	}
	switch class {
	case Status:
		return true
	case Read:
		return r.read.coverKey(target)
	case Write:
		return r.write.coverKey(target)
	case ReadWrite:
		return r.read.coverKey(target) && r.write.coverKey(target)
	case List, Follow:
		if name, ok := group.OfPrefix(target); ok {
			return r.read.cover(name)
		}
		return r.read.cover(target) || class == List && r.read.meet(target)
	case Admin:
		return r.admin
	}
	return false
}

// coverKey judges a key of a group by the group's name, and any other key by itself.
func (p *prefixes) coverKey(key string) bool {
	if p.coverAll() {
		return true
	}
	if name, _, ok := group.Split(key); ok {
		return p.cover(name)
	}
	return p.cover(key)
}

// Check is May for a call that is refused without the right. It then writes to the audit log, and
// returns an ErrDenied that says what is missing, and what to do.
func (c *Caller) Check(operation string, class Class, target string) error {
	r := c.rights()
	if class == Open || r.allow(class, target) {
		return nil
	}
	return c.refuse(r, operation, class, target)
}
