package archtest

import (
	"go/ast"
	"go/types"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// expiryUsers lists the packages and files that may use each way around the confirmed reads of package coord. A path
// that shows an unconfirmed expiry lets the value reappear later, so the manual must say so.
var expiryUsers = map[string][]string{
	"NowForExpiry": {"internal/cluster", "internal/coord", "internal/coord/owner"},
	"cluster.Time": {"options.go", "internal/backup/archiver", "internal/erase", "internal/inspect", "internal/watch"},

	"GetManyUnconfirmed":       {"internal/coord/getmany.go", "internal/watch/reads.go"},
	"ReadUnconfirmedFromOwner": {"explain.go"},
	"UnconfirmedTimeMillis":    {"bridged.go", "explain.go", "internal/coord/expiry.go"},
	"ReadUnconfirmedBeforeWrite": {
		"bridged.go", "internal/coord/causal.go", "internal/coord/mutate.go", "internal/coord/update_causal.go",
	},
	"getKeysUnconfirmed": {"internal/coord/confirm.go", "internal/coord/getmany.go"},
	"getUnconfirmed": {
		"internal/coord/conditions.go", "internal/coord/get.go", "internal/coord/getmany.go", "internal/coord/plain.go",
		"internal/coord/update.go", "internal/coord/update_causal.go",
	},
}

// A new read path must not be able to forget the rules of expiry.
func TestOnlyCoordDecidesExpiry(t *testing.T) {
	used := map[string]bool{}
	for _, s := range sources(t) {
		for _, violation := range checkExpiryUse(s, used) {
			t.Error(violation)
		}
	}
	for name, users := range expiryUsers {
		for _, user := range users {
			if !used[user+" "+name] {
				t.Errorf("%s does not use %s any more; remove it from expiryUsers", user, name)
			}
		}
	}
}

func TestPlantedExpiryUse(t *testing.T) {
	for _, c := range []struct {
		name, text string
		want       int
	}{
		{"keys.go", "var now = db.cluster.NowForExpiry()", 1},
		{"keys.go", "var clock = db.cluster.NowForExpiry", 1},
		{"keys.go", "var now = db.cluster.Time()", 1},
		{"keys.go", "var now = db.coord.UnconfirmedTimeMillis(&rec)", 1},
		{"keys.go", "var rec, err = db.coord.ReadUnconfirmedBeforeWrite()", 1},
		{"keys.go", "var got, err = db.coord.Get(); var now time.Time", 0},
		{"keys_test.go", "var now = db.cluster.NowForExpiry()", 0},
		{"many.go", "func f() { db.coord.GetManyUnconfirmed() }", 1},
		{"internal/watch/reads.go", "func f() { h.coord.GetManyUnconfirmed() }", 0},
		{"internal/watch/listing.go", "func f() { h.coord.GetManyUnconfirmed() }", 1},
		{"internal/watch/reads.go", "var now = h.cluster.NowForExpiry()", 1},
		{"internal/coord/scan.go", "var now = c.cluster.NowForExpiry()", 0},
		{"internal/coord/scan.go", "var got, err = c.getUnconfirmed()", 1},
		{"internal/coord/session/session.go", "var now = c.NowForExpiry()", 1},
	} {
		violations := checkExpiryUse(parse(t, c.name, "package p; "+c.text), map[string]bool{})
		require.Len(t, violations, c.want, "%s: %s", c.name, c.text)
	}
}

// checkExpiryUse reports each use that expiryUsers does not allow, and notes in used, as "user name", each that it does.
func checkExpiryUse(s source, used map[string]bool) (violations []string) {
	if s.test() {
		return nil
	}
	ast.Inspect(s.ast, func(n ast.Node) bool {
		selector, ok := n.(*ast.SelectorExpr)
		if !ok {
			return true
		}
		name := selector.Sel.Name
		if name == "Time" && strings.HasSuffix(types.ExprString(selector.X), "cluster") {
			name = "cluster.Time"
		}
		users, isGuarded := expiryUsers[name]
		if !isGuarded {
			return true
		}
		if i := slices.IndexFunc(users, func(user string) bool { return user == s.name || user == s.pkg() }); i >= 0 {
			used[users[i]+" "+name] = true
			return true
		}
		violations = append(violations, s.line(n.Pos())+": uses "+name+"; read through coord's Get, GetMany or Scan, and show "+
			"the result as of its AsOfMillis. The exceptions are listed in expiryUsers in internal/test/archtest/expiry_test.go")
		return true
	})
	return violations
}
