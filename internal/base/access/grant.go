package access

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/secret"
)

const (
	// MaxTokens bounds the tokens of all grants, since a handshake tries each of them.
	MaxTokens = 4096
	// maxTokenBytes is what Redis takes of a client that has not logged in yet.
	maxTokenBytes = 1 << 10
	maxNameBytes  = 128
	// anySubject stands for the certificates that no other grant names.
	anySubject = "*"
)

// A Grant is a kvstore.Grant.
type Grant struct {
	Name        string
	Tokens      []string
	Subject     string
	Read, Write []string
	Admin       bool
}

// A Fault says which part of which grant cannot be used, so that a file's reader can name the line.
// It never quotes a token.
type Fault struct {
	Grant int    // an index
	Field string // in lower case
	Item  int    // an index, if the field is a list
	Why   string
}

func (f *Fault) Error() string {
	return fmt.Sprintf("%v: grant %d: %s: %s", errs.Invalid, f.Grant+1, f.Field, f.Why)
}

// Unwrap gives ErrInvalid.
func (f *Fault) Unwrap() error { return errs.Invalid }

// Check returns a *Fault if the grants cannot be used. Their tokens must be none of the reserved secrets.
func Check(grants []Grant, reserved ...string) error {
	_, err := newPolicy(grants, reserved)
	return err
}

// rights are what one grant allows.
type rights struct {
	name        string
	read, write *prefixTree
	admin       bool
}

// A policy is a set of grants, arranged for lookups. It is immutable.
type policy struct {
	tokens    []string
	byToken   tokenTable
	bySubject map[string]*rights
	// checksum is the same for policies that allow the same, whatever their order. It is never 0.
	checksum uint64
}

func newPolicy(grants []Grant, reserved []string) (*policy, error) {
	p := &policy{tokens: []string{}, bySubject: map[string]*rights{}}
	names := map[string]bool{}
	for i, g := range grants {
		r := &rights{name: g.Name, read: newPrefixTree(g.Read), write: newPrefixTree(g.Write), admin: g.Admin}
		fault := checkFields(&g)
		switch {
		case fault != nil:
		case names[g.Name]:
			fault = &Fault{Field: "name", Why: "an earlier grant has this name; give each its own"}
		case p.bySubject[g.Subject] != nil:
			fault = &Fault{Field: "subject", Why: "an earlier grant has this subject; put all its rights into one"}
		default:
			fault = p.addTokens(g.Tokens, r, reserved)
		}
		if fault != nil {
			fault.Grant = i
			return nil, fault
		}
		names[g.Name] = true
		if g.Subject != "" {
			p.bySubject[g.Subject] = r
		}
		p.checksum += grantChecksum(&g)
	}
	p.checksum |= 1
	return p, nil
}

func checkFields(g *Grant) *Fault {
	if g.Name == "" || len(g.Name) > maxNameBytes || !isPrintableLine(g.Name) {
		return &Fault{Field: "name", Why: fmt.Sprintf("give a name of 1 to %d bytes, in printable characters and without blanks at either end", maxNameBytes)}
	}
	if !isPrintableLine(g.Subject) {
		return &Fault{Field: "subject", Why: "use printable characters, without blanks at either end"}
	}
	return cmp.Or(checkPrefixes("read", g.Read), checkPrefixes("write", g.Write))
}

func checkPrefixes(field string, given []string) *Fault {
	for i, prefix := range given {
		switch {
		case strings.HasPrefix(prefix, "\xff"): // it would cut through the binary keys of groups
			return &Fault{Field: field, Item: i, Why: "a prefix must not begin with the byte 0xff; for a group give its name"}
		case strings.Contains(prefix, "*"):
			return &Fault{Field: field, Item: i, Why: `a prefix is no pattern, and covers all that begins with it; end it before the *, as in "cart/", or give "" for all keys`}
		}
	}
	return nil
}

func (p *policy) addTokens(tokens []string, r *rights, reserved []string) *Fault {
	for i, token := range tokens {
		token = strings.TrimSpace(token)
		fault, d := &Fault{Field: "tokens", Item: i}, hashToken(token)
		switch holder := p.byToken.find(&d); {
		case token == "" || len(token) > maxTokenBytes || !isPrintableLine(token):
			fault.Why = fmt.Sprintf("a token is one line of 1 to %d bytes, in printable characters", maxTokenBytes)
		case holder == r:
			continue
		case holder != nil:
			fault.Why = fmt.Sprintf("the grant %q has this token too; give each grant tokens of its own", holder.name)
		case secret.Matches(token, reserved...):
			fault.Why = "this is also the node's token, admin token or cluster key, which has more rights; use another secret"
		case len(p.tokens) == MaxTokens:
			fault.Why = fmt.Sprintf("all grants together have at most %d tokens", MaxTokens)
		default:
			p.tokens = append(p.tokens, token)
			p.byToken.add(&d, r)
			continue
		}
		return fault
	}
	return nil
}

// isPrintableLine reports whether s can stand in a header and in a log.
func isPrintableLine(s string) bool {
	return utf8.ValidString(s) && strings.TrimSpace(s) == s && !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) })
}

// grantChecksum is a grant's part of policy.sum.
func grantChecksum(g *Grant) uint64 {
	var tokens []string
	for _, token := range g.Tokens {
		tokens = append(tokens, secret.Bare(token))
	}
	slices.Sort(tokens)
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q %q %t", g.Name, slices.Compact(tokens), g.Subject, minimalPrefixes(g.Read), minimalPrefixes(g.Write), g.Admin))
	return binary.LittleEndian.Uint64(sum[:])
}

// A tokenDigest stands for a token. The time of a lookup by it tells nothing of the token.
type tokenDigest [sha256.Size]byte

func hashToken(token string) tokenDigest { return sha256.Sum256([]byte(secret.Bare(token))) }

// tokenTable is a hash table of the rights of tokens. A digest is a hash already, and a map that hashed it
// again would take half the time of a verdict.
type tokenTable [MaxTokens / 4][]tokenEntry

type tokenEntry struct {
	token  tokenDigest
	rights *rights
}

func (h *tokenTable) bucket(token *tokenDigest) *[]tokenEntry {
	return &h[int(binary.LittleEndian.Uint16(token[:]))%len(h)]
}

func (h *tokenTable) add(token *tokenDigest, r *rights) {
	bucket := h.bucket(token)
	*bucket = append(*bucket, tokenEntry{*token, r})
}

// find gives nil for a token that was not added.
func (h *tokenTable) find(token *tokenDigest) *rights {
	bucket := *h.bucket(token)
	for i := range bucket {
		if bucket[i].token == *token {
			return bucket[i].rights
		}
	}
	return nil
}
