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
	"example.com/kvstore/internal/base/secret"
)

const (
	// MaxTokens limits the total number of access tokens in all grants, because a handshake tries each of them.
	MaxTokens = 4096
	// maxTokenBytes limits an access token to the size that the Redis server accepts from a client before login.
	maxTokenBytes = 1 << 10
	maxNameBytes  = 128
	// anySubject is the wildcard subject. It matches any certificate that no other grant names.
	anySubject = "*"
)

// A Grant gives rights to the holders of certain tokens or certificates. See kvstore.Grant for its fields.
type Grant struct {
	Name        string
	Tokens      []string
	Subject     string
	Read, Write []string
	Admin       bool
}

// A GrantError is a validation error that locates the invalid part of a grant, so that the parser of a grants file can
// report the line. It never quotes a token.
type GrantError struct {
	// Grant is the index of the invalid grant.
	Grant int
	// Field is the lower-case name of the invalid field.
	Field string
	// Item is the index of the invalid element, if the field is a list.
	Item int
	Why  string
}

func (f *GrantError) Error() string {
	return fmt.Sprintf("%v: grant %d: %s: %s", errs.Invalid, f.Grant+1, f.Field, f.Why)
}

// Unwrap returns errs.Invalid.
func (f *GrantError) Unwrap() error { return errs.Invalid }

// ValidateGrants returns a *GrantError if the grants are invalid. It also rejects a token that equals one of
// reservedSecrets, such as the node's admin token.
func ValidateGrants(grants []Grant, reservedSecrets ...string) error {
	_, err := newGrantIndex(grants, reservedSecrets)
	return err
}

// rights holds the permissions of one grant: the key prefixes that it may read and write, and whether it may
// administer the cluster.
type rights struct {
	name        string
	read, write *prefixTree
	admin       bool
}

// A grantIndex is a set of grants, arranged for lookups. It is immutable.
type grantIndex struct {
	tokens    []string
	byToken   rightsByToken
	bySubject map[string]*rights
	// checksum is equal for equivalent sets of grants, in any order. It is never 0.
	checksum uint64
}

func newGrantIndex(grants []Grant, reservedSecrets []string) (*grantIndex, error) {
	p := &grantIndex{tokens: []string{}, bySubject: map[string]*rights{}}
	names := map[string]bool{}
	for i, g := range grants {
		r := &rights{name: g.Name, read: newPrefixTree(g.Read), write: newPrefixTree(g.Write), admin: g.Admin}
		fault := validateGrantFields(&g)
		switch {
		case fault != nil:
		case names[g.Name]:
			fault = &GrantError{Field: "name", Why: "an earlier grant has this name; give each grant a unique name"}
		case p.bySubject[g.Subject] != nil:
			fault = &GrantError{Field: "subject", Why: "an earlier grant has this subject; put all its rights into one grant"}
		default:
			fault = p.addTokens(g.Tokens, r, reservedSecrets)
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

func validateGrantFields(g *Grant) *GrantError {
	if g.Name == "" || len(g.Name) > maxNameBytes || !IsPrintableLine(g.Name) {
		return &GrantError{Field: "name",
			Why: fmt.Sprintf("give a name of 1 to %d bytes, in printable characters and without leading or trailing spaces", maxNameBytes)}
	}
	if !IsPrintableLine(g.Subject) {
		return &GrantError{Field: "subject", Why: "use printable characters, without leading or trailing spaces"}
	}
	return cmp.Or(validatePrefixes("read", g.Read), validatePrefixes("write", g.Write))
}

func validatePrefixes(field string, prefixes []string) *GrantError {
	for i, prefix := range prefixes {
		switch {
		case strings.HasPrefix(prefix, "\xff"):
			// The byte 0xff is reserved for the internal encoding of grouped keys. Grants match such keys by their
			// group's name, so this prefix would match nothing.
			return &GrantError{Field: field, Item: i, Why: "a prefix must not begin with the byte 0xff; for a group give its name"}
		case strings.Contains(prefix, "*"):
			return &GrantError{Field: field, Item: i,
				Why: `a prefix is not a pattern, and covers all keys under it; end it before the *, as in "cart/", or give "" for all keys`}
		}
	}
	return nil
}

func (p *grantIndex) addTokens(tokens []string, r *rights, reservedSecrets []string) *GrantError {
	for i, token := range tokens {
		token = strings.TrimSpace(token)
		fault := &GrantError{Field: "tokens", Item: i}
		d := hashToken(token)
		switch holder := p.byToken.find(&d); {
		case token == "" || len(token) > maxTokenBytes || !IsPrintableLine(token):
			fault.Why = fmt.Sprintf("a token must be one line of 1 to %d bytes, in printable characters", maxTokenBytes)
		case secret.TooShortForFIPS(token):
			fault.Why = fmt.Sprintf("under GODEBUG=fips140=only, a token must have at least %d bytes", secret.MinFIPSBytes)
		case holder == r:
			continue
		case holder != nil:
			fault.Why = fmt.Sprintf("the grant %q has this token too; give each grant its own tokens", holder.name)
		case secret.Matches(token, reservedSecrets...):
			fault.Why = "this is also the node's token, admin token or cluster key, which has more rights; use another secret"
		case len(p.tokens) == MaxTokens:
			fault.Why = fmt.Sprintf("all grants together are limited to %d tokens", MaxTokens)
		default:
			p.tokens = append(p.tokens, token)
			p.byToken.add(&d, r)
			continue
		}
		return fault
	}
	return nil
}

// IsPrintableLine reports whether s is safe to use in an HTTP header and in a log line.
func IsPrintableLine(s string) bool {
	return utf8.ValidString(s) && strings.TrimSpace(s) == s && !strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) })
}

// grantChecksum returns a hash of g that does not depend on the order of its tokens and prefixes.
func grantChecksum(g *Grant) uint64 {
	var tokens []string
	for _, token := range g.Tokens {
		tokens = append(tokens, secret.Bare(token))
	}
	slices.Sort(tokens)
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q %q %t",
		g.Name, slices.Compact(tokens), g.Subject, removeRedundantPrefixes(g.Read), removeRedundantPrefixes(g.Write), g.Admin))
	return binary.LittleEndian.Uint64(sum[:])
}

// A tokenDigest is the SHA-256 hash of an access token. Lookups use it so that their timing reveals nothing about
// the token.
type tokenDigest [sha256.Size]byte

func hashToken(token string) tokenDigest { return sha256.Sum256([]byte(secret.Bare(token))) }

// A rightsByToken is a hash table from token digests to rights. A Go map would hash the digest again, which would take
// half the time of an authorization check.
type rightsByToken [MaxTokens / 4][]tokenEntry

type tokenEntry struct {
	token  tokenDigest
	rights *rights
}

func (t *rightsByToken) bucket(token *tokenDigest) *[]tokenEntry {
	return &t[int(binary.LittleEndian.Uint16(token[:]))%len(t)]
}

func (t *rightsByToken) add(token *tokenDigest, r *rights) {
	bucket := t.bucket(token)
	*bucket = append(*bucket, tokenEntry{*token, r})
}

// find returns the token's rights, or nil if the token is unknown.
func (t *rightsByToken) find(token *tokenDigest) *rights {
	bucket := *t.bucket(token)
	for i := range bucket {
		if bucket[i].token == *token {
			return bucket[i].rights
		}
	}
	return nil
}
