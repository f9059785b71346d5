package access

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/base/wording"
)

var (
	here = Origin{Protocol: "http", Addr: "127.0.0.1:5"}
	shop = Grant{Name: "shop", Tokens: []string{"secret\n"}, Read: []string{"cart/", "price/"}, Write: []string{"cart/", "log/"}}
)

func judgeWith(t testing.TB, grants ...Grant) *Authorizer {
	j := NewWithoutGrants()
	require.NoError(t, j.Set(grants))
	return j
}

func TestClasses(t *testing.T) {
	c := judgeWith(t, shop).WithToken(here, "secret")
	for target, allowed := range map[string][]Class{
		"cart/1":  {Read, Write, ReadWrite, List, Follow},
		"price/1": {Read, List, Follow},
		"log/1":   {Write},
		"cart":    {List},
		"":        {List},
		"Cart/1":  nil,
		"\xff":    nil,

		group.Key("cart/ann", "x"):       {Read, Write, ReadWrite},
		group.Key("cart/ann", "x") + "y": nil,
		group.Key("users", "cart/1"):     nil,
		group.Key("car", "t/1"):          nil,
		group.Prefix("price/eur"):        {List, Follow},
		group.Prefix("price"):            nil,
	} {
		for class := range Admin + 2 {
			want := class == Open || class == Status || slices.Contains(allowed, class)
			require.Equal(t, want, c.May(class, target), "class %d of %q", class, target)
			require.Equal(t, !want, errors.Is(c.Check("test", class, target), ErrDenied))
		}
	}
	admin := judgeWith(t, Grant{Name: "ops", Tokens: []string{"t"}, Admin: true}).WithToken(here, "t")
	require.True(t, admin.May(Admin, ""))
	require.False(t, admin.May(List, ""))
	require.False(t, new(Caller).May(Status, ""))
}

func TestRefusalsSayWhatToDo(t *testing.T) {
	c := judgeWith(t, shop).WithToken(here, "secret")
	for _, refused := range []struct {
		class                 Class
		target, inGo, inKvctl string
	}{
		{Read, "{a|b}%d", `read the key "{a|b}%d"; add the prefix to Grant.Read at every node, or use a token`, `"{a|b}%d"; add the prefix to the grant's read at`},
		{Write, "price/1", "Grant.Write", "the grant's write"},
		{ReadWrite, "price/1", "Grant.Write", "the grant's write"},
		{ReadWrite, "log/1", "Grant.Read", "the grant's read"},
		{List, "user/", "Grant.Read", "the grant's read"},
		{List, group.Prefix("users"), "Grant.Read", "the grant's read"},
		{Follow, "cart", "watch a prefix or a group that it may read", "the grant's read"},
		{Admin, "", "Options.AdminToken", "--admin-token"},
	} {
		err := c.Check("test", refused.class, refused.target)
		require.ErrorIs(t, err, ErrDenied)
		require.Contains(t, wording.Go.Tell(err), refused.inGo)
		require.Contains(t, wording.Kvctl.Tell(err), refused.inKvctl)
	}
}

func TestPrefixesAgainstASearchOfAll(t *testing.T) {
	word := rapid.StringMatching("[abc]{0,5}")
	rapid.Check(t, func(t *rapid.T) {
		given, name := rapid.SliceOfN(word, 0, 6).Draw(t, "prefixes"), word.Draw(t, "name")
		covers := slices.ContainsFunc(given, func(p string) bool { return strings.HasPrefix(name, p) })
		longer := slices.ContainsFunc(given, func(p string) bool { return strings.HasPrefix(p, name) })
		require.Equal(t, covers, newPrefixTree(given).covers(name))
		require.Equal(t, covers || longer, newPrefixTree(given).overlapsPrefix(name))

		narrowed, _ := newPrefixTree(given).narrowPrefixToCoveredNames(name)
		require.True(t, strings.HasPrefix(narrowed, name))
		key := name + word.Draw(t, "rest")
		require.True(t, !newPrefixTree(given).covers(key) || strings.HasPrefix(key, narrowed), "a visible key is left out")
	})
}

func TestNarrow(t *testing.T) {
	c := judgeWith(t, Grant{Name: "g", Tokens: []string{"t"}, Read: []string{"app/cart/", "app/price/"}}).WithToken(here, "t")
	for prefix, want := range map[string]string{"": "", "a": "app/", "app/c": "app/cart/", "app/cart/1": "app/cart/1", group.Prefix("app/cart/g"): group.Prefix("app/cart/g")} {
		require.Equal(t, want, c.Narrow(prefix))
	}
}

func TestCallersFollowTheGrants(t *testing.T) {
	j := NewWithoutGrants()
	cert := &x509.Certificate{Subject: pkix.Name{CommonName: "till"}}
	holder, anonymous, certified, trusted := j.WithToken(here, "secret"), j.WithoutToken(here, nil, false), j.WithoutToken(here, cert, false), j.Trusted(here, false)
	grants := func() (all []string) {
		for _, c := range []Caller{holder, anonymous, certified, trusted} {
			if r := c.rights(); r != nil {
				all = append(all, r.name)
			}
		}
		return all
	}
	require.Equal(t, []string{"(no token)", "(no token)", "(token)"}, grants())
	require.NoError(t, j.Set([]Grant{shop, {Name: "rest", Subject: "*"}, {Name: "tills", Subject: "till"}}))
	require.Equal(t, []string{"shop", "tills", "(token)"}, grants())
	require.NoError(t, j.Set([]Grant{{Name: "renamed", Tokens: []string{"new", "secret"}}, {Name: "rest", Subject: "*"}}))
	require.Equal(t, []string{"renamed", "rest", "(token)"}, grants())
	require.NoError(t, j.Set(nil))
	require.Equal(t, []string{"(token)"}, grants(), "revoking the last grant must not open the node")
}

func TestAllOfADigestCounts(t *testing.T) {
	c := judgeWith(t, shop).WithToken(here, "secret")
	require.True(t, c.Admitted())
	c.token[len(c.token)-1]++
	require.False(t, c.Admitted())
}

func TestFaultsKeepTheGrants(t *testing.T) {
	j := New(slog.New(slog.DiscardHandler), "", "secret of the cluster")
	require.NoError(t, j.Set([]Grant{shop}))
	sum := j.Sum()
	for why, g := range map[string]Grant{
		"give a name":      {},
		"has this name":    {Name: "shop"},
		"one line":         {Name: "g", Tokens: []string{" "}},
		"printable":        {Name: "g", Tokens: []string{"secret\nsecret"}},
		"this token too":   {Name: "g", Tokens: []string{" secret"}},
		"or cluster key":   {Name: "g", Tokens: []string{"secret of the cluster"}},
		"give its name":    {Name: "g", Write: []string{group.Prefix("g")}},
		"not a pattern":    {Name: "g", Read: []string{"cart/", "*"}},
		"subject: use pri": {Name: "g", Subject: " "},
	} {
		err := j.Set([]Grant{shop, g})
		require.ErrorIs(t, err, errs.Invalid)
		require.ErrorContains(t, err, why)
		require.Equal(t, sum, j.Sum())
		require.Regexp(t, "^grant 2: .*"+why, j.RefusedChange())
	}
	require.NoError(t, j.Set([]Grant{shop}))
	require.Empty(t, j.RefusedChange())
	many := Grant{Name: "many"}
	for i := range MaxTokens {
		many.Tokens = append(many.Tokens, fmt.Sprint(i))
	}
	full := judgeWith(t, many)
	for i := range 2 * MaxTokens {
		c := full.WithToken(here, fmt.Sprint(i))
		require.Equal(t, i < MaxTokens, c.Admitted())
	}
	require.ErrorContains(t, ValidateGrants([]Grant{many, shop}), "limited to 4096 tokens")
}

func TestSumIgnoresOnlyTheOrder(t *testing.T) {
	other, same, rotated := Grant{Name: "other"}, shop, shop
	same.Read, same.Tokens, rotated.Tokens = []string{"price/", "cart/", "cart/1"}, []string{"secret"}, []string{"new"}
	require.Equal(t, judgeWith(t, shop, other).Sum(), judgeWith(t, other, same).Sum())
	require.NotEqual(t, judgeWith(t, shop).Sum(), judgeWith(t, rotated).Sum())
	require.NotEqual(t, NewWithoutGrants().Sum(), judgeWith(t).Sum())
}

func TestRefusalsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		j := New(slog.New(slog.NewTextHandler(&log, nil)))
		require.NoError(t, j.Set([]Grant{shop}))
		c := j.WithToken(here, "secret")
		for range maxRefusals + 7 {
			require.Error(t, c.Check("get", Read, strings.Repeat("k", 4000)))
		}
		c.Administers("leave")(nil)
		time.Sleep(refusalWindow)
		require.Error(t, c.Check("get", Read, "users/1"))
		require.Equal(t, maxRefusals+1, strings.Count(log.String(), "access denied"))
		require.Less(t, log.Len(), maxRefusals*400)
		require.Contains(t, log.String(), `has ended" grant=shop remote=127.0.0.1:5 protocol=http operation=leave`)
		require.Contains(t, log.String(), `users/\"" omitted_before=7`)
		require.NotContains(t, log.String(), "secret")
	})
}

func TestConcealAndBlur(t *testing.T) {
	c := judgeWith(t, shop).WithToken(here, "secret")
	err := c.Conceal(fmt.Errorf("%w: scan %s", errs.Timeout, group.Quote(group.Key("users", `a"nn`))))
	require.ErrorIs(t, err, errs.Timeout)
	require.Equal(t, errs.Timeout.Error()+`: scan "…" of group "…"`, err.Error())
	for text, want := range map[string]string{`"a\\" b "c\"d" e`: `"…" b "…" e`, `behind "use`: `behind "…"`, `behind "use\`: `behind "…"`} {
		require.Equal(t, want, RedactKeys(text))
	}
	rapid.Check(t, func(t *rapid.T) {
		from := rapid.Uint64Max(1<<64-2).Draw(t, "from")
		to := rapid.Uint64Min(from+1).Draw(t, "to")
		at := c.Blur(from, to)
		require.True(t, from < at && at <= to && to-at <= (to-from)/16)
		require.True(t, to-from < 1<<40 || uint32(at) == 0)
	})
}

// verdicts are those of a client's get, for a grant with many prefixes among many grants.
func verdicts(t testing.TB) map[string]func() {
	grants := []Grant{shop}
	for i := range 100 {
		grants[0].Read = append(slices.Clip(grants[0].Read), fmt.Sprint("part/", i, "/"))
		grants = append(grants, Grant{Name: fmt.Sprint(i), Tokens: []string{fmt.Sprint(i)}})
	}
	j := judgeWith(t, grants...)
	verdict := func(c Caller, key string) func() {
		return func() {
			if err := c.Check("get", Read, key); err != nil {
				t.Fatal(err)
			}
		}
	}
	return map[string]func(){
		"token": verdict(j.Trusted(here, false), "cart/1234567"),
		"grant": verdict(j.WithToken(here, "secret"), "cart/1234567"),
		"group": verdict(j.WithToken(here, "secret"), group.Key("cart/ann", "1234567")),
	}
}

func TestVerdictsAllocateNothing(t *testing.T) {
	for name, verdict := range verdicts(t) {
		require.Zero(t, testing.AllocsPerRun(100, verdict), name)
	}
}

func BenchmarkVerdict(b *testing.B) {
	for name, verdict := range verdicts(b) {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				verdict()
			}
		})
	}
}

func TestRefusalLogsOnlyWhatTheGrantLooksAt(t *testing.T) {
	var log bytes.Buffer
	j := New(slog.New(slog.NewTextHandler(&log, nil)))
	read := []string{"sessions/", "a-prefix-that-is-longer-than-any-key/"}
	require.NoError(t, j.Set([]Grant{{Name: "web", Tokens: []string{"t"}, Read: read}}))
	c := j.WithToken(here, "t")
	for _, row := range []struct {
		class          Class
		target, logged string
	}{
		{Write, group.Key("sessions/ann", "SECRET"), "sessions/ann"},
		{ReadWrite, "sessions/SECRET", "sessions/"},
		{Read, "reset:SECRET", "reset:"},
		{Read, "SECRET", "S"},
		{List, "reset/SECRET", "reset/"},
		{Follow, "reset/SECRET", "reset/"},
	} {
		log.Reset()
		require.ErrorContains(t, c.Check("call", row.class, row.target), "SECRET", "the caller knows its own key")
		require.Contains(t, log.String(), `\"`+row.logged+`\"`)
		require.NotContains(t, log.String(), "SE")
	}
}
