package access

import (
	"cmp"
	"context"
	"fmt"
	"math/bits"
	"regexp"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/wording"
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
var ErrDenied error = deniedError{}

type deniedError struct{}

func (deniedError) Error() string { return "kvstore: access denied" }
func (deniedError) Unwrap() error { return errs.Invalid }

// ErrRevoked is the ErrDenied of a caller whom no grant knows any more.
var ErrRevoked = fmt.Errorf("%w: the node's grants no longer admit this caller; connect with a token that they have", ErrDenied)

// A Caller is who has sent a request. It is immutable. The zero Caller has no rights.
type Caller struct {
	judge    *Judge
	from     Origin
	token    tokenDigest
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
	return r != nil && r.read.coversAll() && r.write.coversAll()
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
	return r.read.narrowPrefix(prefix)
}

// May reports whether the caller has the right of a class. The target is a key, or for List and Follow
// a prefix, which may be that of a group.
func (c *Caller) May(class Class, target string) bool {
	return class == Open || c.rights().allows(class, target)
}

func (r *rights) allows(class Class, target string) bool {
	if r == nil {
		return false
	}
	switch class {
	case Status:
		return true
	case Read:
		return r.read.coversKey(target)
	case Write:
		return r.write.coversKey(target)
	case ReadWrite:
		return r.read.coversKey(target) && r.write.coversKey(target)
	case List, Follow:
		if name, ok := group.OfPrefix(target); ok {
			return r.read.covers(name)
		}
		return r.read.covers(target) || (class == List && r.read.overlapsPrefix(target))
	case Admin:
		return r.admin
	}
	return false
}

// coversKey judges a key of a group by the group's name, and any other key by itself.
func (p *prefixTree) coversKey(key string) bool {
	if p.coversAll() {
		return true
	}
	if name, _, ok := group.Split(key); ok {
		return p.covers(name)
	}
	return p.covers(key)
}

// Check is May for a call that is refused without the right. It then writes to the audit log, and
// returns an ErrDenied that says what is missing, and what to do.
func (c *Caller) Check(operation string, class Class, target string) error {
	r := c.rights()
	if class == Open || r.allows(class, target) {
		return nil
	}
	return c.refuse(r, operation, class, target)
}

// The advice of refusals. The audit log leaves it out, since its reader has not made the call.
const (
	adviceAddRead     = "add the prefix to {Grant.Read|the grant's read} at every node, or use a token that has the right"
	adviceAddWrite    = "add the prefix to {Grant.Write|the grant's write} at every node, or use a token that has the right"
	adviceWatchLess   = "watch a prefix or a group that it may read, or add this prefix to {Grant.Read|the grant's read} at every node"
	adviceBecomeAdmin = "set {Options.AdminToken|--admin-token} at the nodes, and give it as {the client's Token|--admin-token here}, or use a grant with {Admin|admin: true}"
	adviceReportBug   = "report this as a bug"
)

// refuse logs that a caller with these rights, which may be nil, lacks that of a class, and gives the error.
func (c *Caller) refuse(r *rights, operation string, class Class, target string) error {
	why := ErrRevoked
	err := ErrRevoked
	if r != nil {
		missing, advice := r.describeMissingRight(class, target)
		why = fmt.Errorf("%w: %s", ErrDenied, missing)
		err = wording.Errorf("%w; "+advice, why)
	}
	if c.judge != nil {
		c.judge.audit.logRefusal(c.from, cmp.Or(r, &rights{name: "(revoked)"}).name, operation, why)
	}
	return err
}

// describeMissingRight says which right is missing, and how to get it.
func (r *rights) describeMissingRight(class Class, target string) (missing, advice string) {
	mayNotRead := fmt.Sprintf("the grant %q may not read ", r.name)
	switch {
	case class == Admin:
		return "this call is for administrators", adviceBecomeAdmin
	case class == Read:
		return mayNotRead + quoteKey(target), adviceAddRead
	case class == Write, class == ReadWrite && !r.write.coversKey(target):
		return fmt.Sprintf("the grant %q may not write %s", r.name, quoteKey(target)), adviceAddWrite
	case class == ReadWrite:
		return mayNotRead + quoteKey(target) + ", and the answer to this write would tell what it holds", adviceAddRead
	case class != List && class != Follow:
		return "the operation has no class, so nobody has the right to it", adviceReportBug
	}
	name, ofGroup := group.OfPrefix(target)
	switch {
	case ofGroup:
		return mayNotRead + fmt.Sprintf("the group %.*q", maxQuotedRunes, name), adviceAddRead
	case r.read == nil:
		return mayNotRead + "any key", adviceAddRead
	case class == List:
		return mayNotRead + fmt.Sprintf("any key that begins with %.*q", maxQuotedRunes, target), adviceAddRead
	}
	return mayNotRead + fmt.Sprintf("all keys that begin with %.*q", maxQuotedRunes, target), adviceWatchLess
}

// maxQuotedRunes bounds a name in a refusal, since the caller chooses it and the log keeps it.
const maxQuotedRunes = 128

func quoteKey(key string) string {
	if of, name, ok := group.Split(key); ok {
		return fmt.Sprintf("the key %.*q of group %.*q", maxQuotedRunes, name, maxQuotedRunes, of)
	}
	return fmt.Sprintf("the key %.*q", maxQuotedRunes, key)
}

// A listing passes over keys that its caller may not see. The functions below keep them out of its
// errors and its cursors.

// quotedString also matches what is left of a quotation in a message that was cut short.
var quotedString = regexp.MustCompile(`"(?:[^"\\]|\\.?)*(?:"|$)`)

// WithoutKeys blanks all that may be a key in a message. Messages always quote those.
func WithoutKeys(text string) string { return quotedString.ReplaceAllString(text, `"…"`) }

// Conceal gives the error of a scan or a watch as the caller may have it. That error may name the key at
// which the node was reading.
func (c *Caller) Conceal(err error) error {
	if err == nil || c.SeesAll() {
		return err
	}
	return redactedError{err}
}

// A redactedError error travels to a client as its text and its kinds. The error that it wraps still has the
// key in its fields, so nothing that answers a caller may take those from errors.As.
type redactedError struct{ error }

func (e redactedError) Error() string { return WithoutKeys(e.error.Error()) }
func (e redactedError) Unwrap() error { return e.error }

// Blur gives a token at which a scan can go on that has read from one token to another. The latter may be
// the hash of a key that the caller must not see, and a short key can be computed from its hash. So Blur
// rounds it down, by less than a sixteenth of the way, which is then read again.
func (c *Caller) Blur(from, to uint64) uint64 {
	if to <= from || c.SeesAll() {
		return to
	}
	return to &^ (1<<bits.Len64((to-from)/32) - 1)
}

type observerKey struct{}

// AsObserver marks a call as one of monitoring, which must not change what it looks at.
func AsObserver(ctx context.Context) context.Context {
	return context.WithValue(ctx, observerKey{}, true)
}

// IsObserver reports whether ctx comes from AsObserver.
func IsObserver(ctx context.Context) bool { return ctx.Value(observerKey{}) != nil }
