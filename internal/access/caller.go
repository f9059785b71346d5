package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/bits"
	"regexp"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/base/wording"
)

// A Class identifies the right that an operation requires. The zero Class is denied to every caller, so an
// operation whose class was forgotten fails closed.
type Class uint8

// These are the classes of operations.
const (
	// Open is the class of operations that skip the usual permission check. Such an operation reveals no data (a
	// health probe), checks access itself, or continues a call that is authorized separately.
	Open Class = iota + 1
	// Status is the class of operations that every authenticated caller may perform. They must not reveal keys.
	Status
	// Read requires the right to read a key.
	Read
	// Write requires the right to write a key.
	Write
	// ReadWrite requires the rights to read and to write a key. It is for writes whose response reveals the key's
	// current value.
	ReadWrite
	// List is the class of operations that scan a key prefix. The caller needs read access to only a part of that
	// prefix's keys, so the results must be filtered with Caller.Sees.
	List
	// Follow is the class of operations that watch a key prefix for changes. It requires the right to read every
	// key with that prefix. Filtering out the unreadable keys would not be enough, because they would still affect
	// the watch's cursor and memory use.
	Follow
	// Admin requires a grant whose Admin field is set.
	Admin
)

// ErrDenied means that the caller lacks a required right. Package client exports it under the same name.
var ErrDenied error = deniedError{}

type deniedError struct{}

func (deniedError) Error() string { return "kvstore: access denied" }
func (deniedError) Unwrap() error { return errs.Invalid }

// ErrRevoked means that the caller's credentials no longer match any grant. It wraps ErrDenied.
var ErrRevoked = fmt.Errorf("%w: the node's grants no longer admit this caller; connect with a token that they include", ErrDenied)

// A Caller identifies the sender of a request. It is immutable. The zero Caller has no rights.
type Caller struct {
	authorizer *Authorizer
	from       Origin
	token      tokenDigest
	// subjects lists the names in the client's certificate, most specific first.
	subjects []string
	// fallback holds the caller's rights while the node has no access grants configured. If the field trusted is
	// set, fallback applies even when there are grants.
	fallback *rights
	trusted  bool
}

// rights returns the caller's current rights, or nil if the caller is not allowed to connect.
func (c *Caller) rights() *rights {
	if c.trusted || c.authorizer == nil {
		return c.fallback
	}
	p := c.authorizer.grants.Load()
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

// Admitted reports whether the caller's credentials are currently accepted, so that it may stay connected.
func (c *Caller) Admitted() bool { return c.rights() != nil }

// Grant returns the name of the grant that the caller's rights come from, or "" if there is none.
func (c *Caller) Grant() (grantName string) {
	if r := c.rights(); r != nil && r != c.fallback {
		return r.name
	}
	return ""
}

// SeesAll reports whether the caller may read every key.
func (c *Caller) SeesAll() (canReadAllKeys bool) { return c.May(Follow, "") }

// Readable returns the sorted key prefixes that the caller may read.
func (c *Caller) Readable() (readableKeyPrefixes []string) {
	if r := c.rights(); r != nil {
		return r.read.list()
	}
	return nil
}

// HasAll reports whether the caller may read and write every key.
func (c *Caller) HasAll() (hasFullAccess bool) {
	r := c.rights()
	return r != nil && r.read.coversAll() && r.write.coversAll()
}

// Sees reports whether the caller may read key, so that a scan's results may include it.
func (c *Caller) Sees(key string) (canRead bool) { return c.May(Read, key) }

// Narrow makes a scan's prefix as long as possible without excluding any key that the caller may read. For example,
// "us" becomes "user/" for a caller who may read only "user/". The scan then fetches fewer keys that it must
// discard. Its results must still be filtered with Sees.
//
// The empty prefix is never extended, because the scan would then miss keys in key groups. Access to such a key
// depends on its group's name, but the encoded key does not start with that name.
func (c *Caller) Narrow(scanPrefix string) (prefixOfReadableKeys string) {
	if scanPrefix == "" {
		return ""
	}
	longer, _ := c.NarrowUngrouped(scanPrefix)
	return longer
}

// NarrowUngrouped is like Narrow, but also extends the empty prefix. A scan with the extended prefix finds every
// readable key outside key groups, but may miss keys inside them. ok is false if the caller cannot read any key
// that starts with scanPrefix.
func (c *Caller) NarrowUngrouped(scanPrefix string) (prefixOfReadableKeys string, ok bool) {
	r := c.rights()
	if r == nil {
		return scanPrefix, false
	}
	return r.read.narrowPrefixToCoveredNames(scanPrefix)
}

// May reports whether the caller may perform an operation of the given class on target. For List and Follow, target
// is a key prefix or a group's prefix. Otherwise it is a key.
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
		if name, ok := group.ParsePrefix(target); ok {
			return r.read.covers(name)
		}
		return r.read.covers(target) || (class == List && r.read.overlapsPrefix(target))
	case Admin:
		return r.admin
	}
	return false
}

// coversKey reports whether key starts with one of the prefixes. For a key in a key group, it tests the group's
// name instead.
func (p *prefixTree) coversKey(key string) bool {
	if p.coversAll() {
		return true
	}
	if name, _, ok := group.Split(key); ok {
		return p.covers(name)
	}
	return p.covers(key)
}

// Check returns nil if the caller may perform the operation on target. Otherwise it writes to the audit log and
// returns an ErrDenied that names the missing right and explains how to get it.
func (c *Caller) Check(operation string, class Class, target string) error {
	r := c.rights()
	if class == Open || r.allows(class, target) {
		return nil
	}
	return c.logAndDeny(r, operation, class, target)
}

// These texts are appended to an "access denied" error to tell the caller how to get access. The audit log omits
// them.
const (
	adviceAddRead     = "add the prefix to {Grant.Read|the grant's read} at every node, or use a token with that permission"
	adviceAddWrite    = "add the prefix to {Grant.Write|the grant's write} at every node, or use a token with that permission"
	adviceWatchLess   = "watch a prefix or a group that it may read, or add this prefix to {Grant.Read|the grant's read} at every node"
	adviceBecomeAdmin = "set {Options.AdminToken|--admin-token} at the nodes, " +
		"and give it as {the client's Token|--admin-token here}, or use a grant with {Admin|admin: true}"
	adviceReportBug = "report this as a bug"
)

// logAndDeny logs a denied operation and returns the error for the caller. r is nil if the caller's access was revoked.
func (c *Caller) logAndDeny(r *rights, operation string, class Class, target string) error {
	why := ErrRevoked
	err := ErrRevoked
	if r != nil {
		missing, advice := r.describeMissingRight(class, target)
		err = wording.Errorf("%w: %s; "+advice, ErrDenied, missing)
		why = errors.New(cmp.Or(r.describeDeniedKeysForLog(class, target), missing))
	}
	if c.authorizer != nil {
		c.authorizer.audit.logRefusal(c.from, cmp.Or(r, &rights{name: "(revoked)"}).name, operation, why)
	}
	return err
}

// describeDeniedKeysForLog names the missing right, but quotes only the part of target that the grant looks at. The rest
// may be a secret, such as a session's token. It returns "" if the class does not apply to keys.
func (r *rights) describeDeniedKeysForLog(class Class, target string) string {
	verb := "read"
	switch {
	case class == Write, class == ReadWrite && !r.write.coversKey(target):
		verb = "write"
	case class != Read && class != ReadWrite && class != List && class != Follow:
		return ""
	}
	mayNot := fmt.Sprintf("the grant %q may not %s ", r.name, verb)
	name, _, inGroup := group.Split(target)
	if !inGroup {
		name, inGroup = group.ParsePrefix(target)
	}
	if inGroup {
		return mayNot + fmt.Sprintf("the group %.*q", maxQuotedRunes, name)
	}
	start := target[:max(r.read.relevantBytes(target), r.write.relevantBytes(target))]
	if start == "" {
		return mayNot + "the requested keys"
	}
	return mayNot + fmt.Sprintf("the requested keys, which begin with %.*q", maxQuotedRunes, start)
}

// describeMissingRight returns a text that names the missing right, and advice on how to get it.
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
		return mayNotRead + quoteKey(target) + ", and the answer to this write would reveal its value", adviceAddRead
	case class != List && class != Follow:
		return "the operation has no class, so nobody is allowed to call it", adviceReportBug
	}
	name, ofGroup := group.ParsePrefix(target)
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

// maxQuotedRunes limits the length of a key or prefix quoted in a refusal, because the client controls that text
// and it is logged.
const maxQuotedRunes = 128

func quoteKey(key string) string {
	if of, name, ok := group.Split(key); ok {
		return fmt.Sprintf("the key %.*q of group %.*q", maxQuotedRunes, name, maxQuotedRunes, of)
	}
	return fmt.Sprintf("the key %.*q", maxQuotedRunes, key)
}

// A scan also reads keys that its caller has no right to see. The functions below keep those keys from leaking
// through errors and cursors.

// quotedString matches a double-quoted string, even if a truncated message lacks the closing quote.
var quotedString = regexp.MustCompile(`"(?:[^"\\]|\\.?)*(?:"|$)`)

// RedactKeys replaces every quoted string in a message with an ellipsis. This removes all keys, because messages
// always quote them.
func RedactKeys(text string) string { return quotedString.ReplaceAllString(text, `"…"`) }

// Conceal redacts keys from the error of a scan or watch, unless the caller may read all keys. Such an error may
// name the key that the node was reading.
func (c *Caller) Conceal(err error) (errWithKeysRedacted error) {
	if err == nil || c.SeesAll() {
		return err
	}
	return redactedError{err}
}

// A redactedError hides keys in the text of an error. Clients receive only that text and the matching sentinel
// errors. The wrapped error's fields still contain the key, so code that responds to a client must not extract them
// with errors.As.
type redactedError struct{ error }

func (e redactedError) Error() string { return RedactKeys(e.error.Error()) }
func (e redactedError) Unwrap() error { return e.error }

// Blur returns the token (key hash) at which to resume a scan that has read from startToken to endToken.
//
// Returning endToken itself could leak a key that the caller may not read, because a short key can be recovered
// from its hash. Unless the caller may read all keys, Blur therefore rounds endToken down by less than 1/16 of the
// scanned range. The next page reads that part again.
func (c *Caller) Blur(startToken, endToken uint64) (obscuredResumeToken uint64) {
	if endToken <= startToken || c.SeesAll() {
		return endToken
	}
	return endToken &^ (1<<bits.Len64((endToken-startToken)/32) - 1)
}

type monitoringContextKey struct{}

// MarkMonitoringCall returns a context that marks a call as made by monitoring, such as a health check during a
// metrics scrape. Such a call must not change the state that it inspects.
func MarkMonitoringCall(ctx context.Context) context.Context {
	return context.WithValue(ctx, monitoringContextKey{}, true)
}

// IsMonitoringCall reports whether ctx belongs to a call made by monitoring, such as a health check. See
// MarkMonitoringCall.
func IsMonitoringCall(ctx context.Context) bool { return ctx.Value(monitoringContextKey{}) != nil }

type reportRequesterContextKey struct{}

// ContextWithReportRequester returns a context that restricts diagnostic reports, such as the hot keys, to the keys that c
// may read.
func ContextWithReportRequester(ctx context.Context, c *Caller) context.Context {
	return context.WithValue(ctx, reportRequesterContextKey{}, c)
}

// ReportRequesterFromContext returns the caller that was passed to ContextWithReportRequester, or nil.
func ReportRequesterFromContext(ctx context.Context) *Caller {
	c, _ := ctx.Value(reportRequesterContextKey{}).(*Caller)
	return c
}
