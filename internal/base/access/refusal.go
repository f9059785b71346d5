package access

import (
	"cmp"
	"fmt"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/wording"
)

// The advice of refusals. The audit log leaves it out, since its reader has not made the call.
const (
	addRead     = "add the prefix to {Grant.Read|the grant's read} at every node, or use a token that has the right"
	addWrite    = "add the prefix to {Grant.Write|the grant's write} at every node, or use a token that has the right"
	watchLess   = "watch a prefix or a group that it may read, or add this prefix to {Grant.Read|the grant's read} at every node"
	becomeAdmin = "set {Options.AdminToken|--admin-token} at the nodes, and give it as {the client's Token|--admin-token here}, or use a grant with {Admin|admin: true}"
	reportBug   = "report this as a bug"
)

// refuse logs that a caller with these rights, which may be nil, lacks that of a class, and gives the error.
func (c *Caller) refuse(r *rights, operation string, class Class, target string) error {
	why, err := ErrRevoked, ErrRevoked
	if r != nil {
		lack, advice := r.lack(class, target)
		why = fmt.Errorf("%w: %s", ErrDenied, lack)
		err = wording.Errorf("%w; "+advice, why)
	}
	if c.judge != nil {
		c.judge.audit.refused(c.from, cmp.Or(r, &rights{name: "(revoked)"}).name, operation, why)
	}
	return err
}

// lack says which right is missing, and how to get it.
func (r *rights) lack(class Class, target string) (lack, advice string) {
	mayNotRead := fmt.Sprintf("the grant %q may not read ", r.name)
	switch {
	case class == Admin:
		return "this call is for administrators", becomeAdmin
	case class == Read:
		return mayNotRead + quoteKey(target), addRead
	case class == Write, class == ReadWrite && !r.write.coverKey(target):
		return fmt.Sprintf("the grant %q may not write %s", r.name, quoteKey(target)), addWrite
	case class == ReadWrite:
		return mayNotRead + quoteKey(target) + ", and the answer to this write would tell what it holds", addRead
	case class != List && class != Follow:
		return "the operation has no class, so nobody has the right to it", reportBug
	}
	name, ofGroup := group.OfPrefix(target)
	switch {
	case ofGroup:
		return mayNotRead + fmt.Sprintf("the group %.*q", quotedRunes, name), addRead
	case r.read == nil:
		return mayNotRead + "any key", addRead
	case class == List:
		return mayNotRead + fmt.Sprintf("any key that begins with %.*q", quotedRunes, target), addRead
	}
	return mayNotRead + fmt.Sprintf("all keys that begin with %.*q", quotedRunes, target), watchLess
}

// quotedRunes bounds a name in a refusal, since the caller chooses it and the log keeps it.
const quotedRunes = 128

func quoteKey(key string) string {
	if of, name, ok := group.Split(key); ok {
		return fmt.Sprintf("the key %.*q of group %.*q", quotedRunes, name, quotedRunes, of)
	}
	return fmt.Sprintf("the key %.*q", quotedRunes, key)
}
