package resp

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

var (
	shop    = kvstore.Grant{Name: "shop", Tokens: []string{"shop-token"}, Read: []string{"cart/", "price/"}, Write: []string{"cart/", "log/"}}
	monitor = kvstore.Grant{Name: "monitor", Tokens: []string{"monitor-token"}}
)

func granting(t *testing.T) (db *kvstore.DB, as func(credentials string) *wire) {
	db = openNode(t, kvstore.Options{Grants: []kvstore.Grant{shop, monitor}})
	s := listen(t, db, &Options{Password: "all"})
	return db, func(credentials string) *wire {
		w := dial(t, s.Addr())
		require.Equal(t, "+OK", w.do("AUTH "+credentials))
		return w
	}
}

func TestEveryCommandHasAClass(t *testing.T) {
	_, as := granting(t)
	w := as("monitor-token")
	require.Equal(t, classReadWrite, conditionalSet.class)
	for name, c := range commandsByName {
		require.NotZero(t, c.class, name)
		if c.hasFlag(flagUnsupported) || name == "exec" || !c.takesKeys() && c.class != classReadAny {
			continue
		}
		require.Equal(t, c.hasFlag(flagWrites) && !c.hasFlag(flagScript), c.class == classWrite || c.class == classReadWrite, name)
		require.Regexp(t, "^-NOPERM ", w.do(name+strings.Repeat(" 1", max(c.arity, -c.arity)-1)), name)
	}
	require.Equal(t, "+PONG", w.do("PING"))
}

func TestGrants(t *testing.T) {
	_, as := granting(t)
	all, w := as("all"), as("shop shop-token")
	require.Equal(t, "+OK", all.do("MSET cart/1 c price/1 p log/1 l user/1 u"))
	for _, line := range []string{
		"GET user/1", "GET log/1", "SET price/1 x", "MGET cart/1 user/1", "MSET cart/1 x user/1 x", "DEL cart/1 user/1", "SUNION cart/1 user/1", "WATCH user/1",
		"SET log/1 x GET", "SET log/1 x NX", "SET log/1 x keepttl", "INCR log/n", "APPEND log/1 x", "GETDEL price/1", "SCRIPT FLUSH",
		"EVAL return(1) 1 user/1", "EVAL return(redis.call('get','user/1')) 0", "EVAL return(redis.call('get','user/1')) 1 cart/1",
		"EVAL return(redis.call('set',KEYS[1],'x')) 1 price/1", "EVAL return(redis.pcall('get','log/1')) 0",
	} {
		require.Regexp(t, "^-NOPERM ", w.do(line), line)
	}
	require.Equal(t, "*4 $c $p $l $u", all.do("MGET cart/1 price/1 log/1 user/1"))
	require.Equal(t, []string{"$p", "+OK", ":1", ":1", "$p"}, w.pipe("GET price/1", "SET log/2 x EX 9", "DEL cart/1", "INCR cart/n", "EVAL return(redis.call('get','price/1')) 0"))
	require.Regexp(t, "^-ERR wrong number", w.do("EVAL return(redis.call('set')) 0"))
	require.Regexp(t, `^\+OK -NOPERM .* -EXECABORT`, strings.Join(w.pipe("MULTI", "GET user/1", "EXEC"), " "))
	require.Regexp(t, "^-WRONGPASS .* -NOPERM", strings.Join(w.pipe("AUTH shop all", "GET user/1"), " "))
	require.Regexp(t, `^\+OK \$u \+OK -NOPERM`, strings.Join(w.pipe("AUTH all", "GET user/1", "AUTH shop-token", "GET user/1"), " "))
}

// The commands that a grant may use without the right to read answer alike, whatever the key holds.
func TestAWriterLearnsNothingOfAKey(t *testing.T) {
	_, as := granting(t)
	all, w := as("all"), as("shop-token")
	for name, c := range commandsByName {
		if !c.hasFlag(flagWrites) || !c.hasFlag(flagOneKey|flagAllKeys|flagPairKeys) {
			continue
		}
		line := name + " log/1" + strings.Repeat(" 100", max(c.arity, -c.arity)-2)
		var replies []string
		for _, before := range []string{"PING", "SET log/1 x", "INCR log/1", "SADD log/1 100"} {
			all.pipe("DEL log/1", before)
			reply := w.do(line)
			all.pipe("DEL log/1", before)
			replies = append(replies, reply+strings.Join(w.pipe("MULTI", line, "EXEC"), " "))
		}
		require.Len(t, slices.Compact(replies), 1, line)
	}
}

func TestListingsShowOnlyGrantedKeys(t *testing.T) {
	db, as := granting(t)
	w, hidden := as("shop-token"), map[string]bool{}
	for _, key := range numbered("user/large/%d", 20) { // each of them ends a page
		_, err := db.Put(t.Context(), key, make([]byte, 1<<20))
		require.NoError(t, err)
		hidden[fmt.Sprint(cursorForKey(key))] = true
	}
	as("all").pipe(slices.Concat(numbered("SET user/%d v", 3000), numbered("SET cart/%d v", 40))...)
	require.Equal(t, []string{":40", "*0"}, w.pipe("DBSIZE", "KEYS user/*"))
	want := numbered("$cart/%d", 40)
	require.ElementsMatch(t, want, strings.Fields(w.do("KEYS *"))[1:])
	var got []string
	for at := "0"; ; {
		reply := strings.Fields(w.do("SCAN " + at + " COUNT 1"))
		if at, got = reply[1][1:], append(got, reply[3:]...); at == "0" {
			break
		}
		require.False(t, hidden[at], "the cursor is the hash of a hidden key")
	}
	require.ElementsMatch(t, want, got)
}

// Each hidden value would fill a page if its owner did not leave it out.
func TestListingsFetchNoHiddenValues(t *testing.T) {
	db, as := granting(t)
	require.NoError(t, db.SetGrants([]kvstore.Grant{{Name: "shop", Tokens: shop.Tokens, Read: []string{"app/cart/", "app/price/"}}}))
	for _, key := range numbered("user/%d", 8) {
		_, err := db.Put(t.Context(), key, make([]byte, 1<<20))
		require.NoError(t, err)
	}
	require.Equal(t, "+OK", as("all").do("SET app/cart/1 v"))
	w := as("shop-token")
	for line, want := range map[string]struct {
		reply string
		pages uint64
	}{"DBSIZE": {":1", 1}, "KEYS *": {"*1 $app/cart/1", 1}, "SCAN 0": {"*2 $0 *1 $app/cart/1", 1}, "KEYS user/*": {"*0", 0}, "SCAN 0 MATCH user/*": {"*2 $0 *0", 0}} {
		before := db.Metrics().ServedReads
		require.Equal(t, want.reply, w.do(line))
		require.Equal(t, want.pages, db.Metrics().ServedReads-before, line)
	}
}

func TestAChangeEndsOnlyRevokedConnections(t *testing.T) {
	db, as := granting(t)
	all, narrowed, revoked := as("all"), as("shop-token"), as("monitor-token")
	require.Equal(t, []string{"+OK", "+QUEUED"}, narrowed.pipe("MULTI", "SET cart/1 x"))
	require.NoError(t, db.SetGrants([]kvstore.Grant{{Name: "shop", Tokens: shop.Tokens, Read: shop.Read}}))
	require.Equal(t, "closed", revoked.reply())
	require.Regexp(t, "^-NOPERM ", narrowed.do("EXEC"))
	require.Equal(t, "nil", narrowed.do("GET cart/1"))
	require.Equal(t, "nil", all.do("GET cart/1"))
}

func TestFirstGrantsCloseAnOpenServer(t *testing.T) {
	s := single(t, nil)
	w := dial(t, s.Addr())
	require.Equal(t, "nil", w.do("GET k"))
	require.NoError(t, s.db.SetGrants(nil))
	require.Equal(t, "closed", w.reply())
	require.Regexp(t, "^-NOAUTH .* -WRONGPASS", strings.Join(dial(t, s.Addr()).pipe("GET k", "AUTH default x"), " "))
}

func TestADeniedScriptChangesNothing(t *testing.T) {
	_, as := granting(t)
	all, w := as("all"), as("shop-token")
	for _, line := range []string{
		"EVAL redis.call('incr',KEYS[1]);return(redis.call('get','user/1')) 1 cart/1",
		"EVAL redis.call('incr',KEYS[1]);redis.pcall('get','user/1');return(1) 1 cart/1",
		"EVAL redis.call('incr','cart/1');return(redis.call('mget','cart/1','user/1')) 0",
		"EVAL redis.call('set','log/1','x');return(redis.call('get','log/1')) 0",
	} {
		require.Regexp(t, "^-NOPERM ", w.do(line), line)
		require.Equal(t, ":0", all.do("EXISTS cart/1 log/1"), line)
	}
	require.Equal(t, ":1", w.do("EVAL redis.pcall('set',KEYS[1],'x');return(1) 1 price/1"))
}

func TestWhoManagesScripts(t *testing.T) {
	ops := kvstore.Grant{Name: "ops", Tokens: []string{"ops-token"}, Admin: true}
	s := listen(t, openNode(t, kvstore.Options{Grants: []kvstore.Grant{ops, monitor}}), &Options{})
	w := dial(t, s.Addr())
	require.Equal(t, []string{"+OK", "+OK"}, w.pipe("AUTH ops-token", "SCRIPT FLUSH"))
	require.Equal(t, "+OK", w.do("AUTH monitor-token"))
	for _, line := range []string{"SCRIPT FLUSH", "SCRIPT LOAD return(1)", "SCRIPT EXISTS 0"} {
		require.Regexp(t, "^-NOPERM ", w.do(line), line)
	}
}

func TestADeniedTransactionChangesNothing(t *testing.T) {
	_, as := granting(t)
	all, w := as("all"), as("shop-token")
	for _, queued := range [][]string{
		{"SET cart/1 x", "EVAL return(redis.call('decr','user/1')) 0"},
		{"EVAL return(redis.call('decr','user/1')) 0", "SET cart/1 x"},
		{"SET cart/1 x", "EVAL redis.pcall('get','user/1') 1 cart/1"},
		{"EVAL redis.call('incr','cart/1') 0", "EVAL redis.call('mset','cart/1',1,'user/1',1) 0"},
		{"SET log/1 x", "EVAL return(redis.call('get','log/1')) 0"},
	} {
		replies := w.pipe(slices.Concat([]string{"MULTI"}, queued, []string{"EXEC"})...)
		require.Regexp(t, "^-NOPERM ", replies[len(replies)-1], queued)
		require.Equal(t, ":0", all.do("EXISTS cart/1 log/1"), queued)
	}
	caught := "EVAL redis.pcall('get','log/1');return(1) 0"
	require.Equal(t, "*2 +OK :1", w.pipe("MULTI", "SET log/1 x", caught, "EXEC")[3])
}

func TestGrantsThatChangeWhileExecWaitsRefuseAllOfIt(t *testing.T) {
	s := listen(t, openNode(t, kvstore.Options{Grants: []kvstore.Grant{shop}}), &Options{})
	w := dial(t, s.Addr())
	w.pipe("AUTH shop-token", "MULTI", "SET cart/1 x", "GET cart/1")
	s.keyQueues.enqueueIfBusy("cart/1", nil) // The key is busy from now on.
	w.Write(encode("EXEC"))
	eventually(t, func() bool {
		s.keyQueues.mu.Lock()
		defer s.keyQueues.mu.Unlock()
		return len(s.keyQueues.mu.waiting["cart/1"]) == 1
	})
	require.NoError(t, s.db.SetGrants([]kvstore.Grant{{Name: "shop", Tokens: shop.Tokens, Write: shop.Write}}))
	waiting := s.keyQueues.dequeueWaitersForNextWrite("cart/1", 0)
	waiting[0].lead <- waiting

	require.Regexp(t, "^-NOPERM ", w.reply())
	_, err := s.db.Get(t.Context(), "cart/1")
	require.ErrorIs(t, err, kvstore.ErrNotFound)
}
