package sessions

import (
	"bytes"
	"context"
	"encoding/gob"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/alexedwards/scs/v2"
	"github.com/gorilla/sessions"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

const lifetime = time.Hour

// A visit is one request that has loaded its session.
type visit struct {
	user   string
	save   func(user string) (token string, err error)
	logOut func() error
}

// A manager loads the session of a token with one of the libraries.
type manager func(db kvstore.KV, token string) (visit, error)

// scsDefaults is made outside simulated time, since scs.New starts a goroutine that never ends.
var scsDefaults = scs.New()

func visitByScs(db kvstore.KV, token string) (visit, error) {
	m := *scsDefaults
	m.Lifetime = lifetime
	useWithScs(&m, db)
	ctx, err := m.Load(context.Background(), token)
	if err != nil {
		return visit{}, err
	}
	return visit{
		user: m.GetString(ctx, "user"),
		save: func(user string) (string, error) {
			m.Put(ctx, "user", user)
			token, _, err := m.Commit(ctx)
			return token, err
		},
		logOut: func() error { return m.Destroy(ctx) },
	}, nil
}

func visitByGorilla(db kvstore.KV, token string) (visit, error) {
	store := &gorillaStore{db, sessions.Options{Path: "/", MaxAge: int(lifetime.Seconds()), HttpOnly: true, Secure: true}}
	w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil)
	if token != "" {
		r.AddCookie(&http.Cookie{Name: "session", Value: token})
	}
	session, err := store.Get(r, "session")
	user, _ := session.Values["user"].(string)
	return visit{
		user: user,
		save: func(user string) (string, error) {
			session.Values["user"] = user
			if err := session.Save(r, w); err != nil {
				return "", err
			}
			return w.Result().Cookies()[0].Value, nil
		},
		logOut: func() error {
			session.Options.MaxAge = -1
			return session.Save(r, w)
		},
	}, err
}

// A site is three instances of a service, in simulated time.
type site struct {
	*kvtest.Cluster
	load manager
}

func withEachManager(t *testing.T, scenario func(t testing.TB, s site)) {
	for name, load := range map[string]manager{"scs": visitByScs, "gorilla": visitByGorilla} {
		t.Run(name, func(t *testing.T) {
			kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
				c.Ready()
				scenario(c.T, site{c, load})
			})
		})
	}
}

func (s site) visit(node int, token string) visit {
	v, err := s.load(s.Node(node), token)
	require.NoError(s.T, err)
	return v
}

func (s site) save(node int, token, user string) string {
	token, err := s.visit(node, token).save(user)
	require.NoError(s.T, err)
	return token
}

func TestASessionIsFoundByItsTokenAtAnyInstance(t *testing.T) {
	withEachManager(t, func(t testing.TB, s site) {
		ada, bob := s.save(0, "", "Ada"), s.save(1, "", "Bob")
		require.Equal(t, ada, s.save(1, ada, "Ada L."))
		require.Equal(t, "Ada L.", s.visit(2, ada).user)
		require.Equal(t, "Bob", s.visit(2, bob).user)
		require.NotEqual(t, "chosen", s.save(0, "chosen", "Eve"), "a visitor has chosen the token")

		for it, err := range s.Node(0).Scan(context.Background()) {
			require.NoError(t, err)
			require.NotContains(t, it.Key, ada)
			require.WithinDuration(t, time.Now().Add(lifetime), it.Expires, time.Minute)
		}

		s.Partition([]int{0}, []int{1, 2})
		require.Equal(t, "Bob", s.visit(1, bob).user)
		_, err := s.load(s.Node(0), bob)
		require.Error(t, err, "an instance that is cut off takes the visitor for a stranger")
	})
}

func TestASaveDoesNotUndoALogout(t *testing.T) {
	withEachManager(t, func(t testing.TB, s site) {
		token := s.save(0, "", "Ada")
		slow := s.visit(1, token)
		require.NoError(t, s.visit(2, token).logOut())
		_, err := slow.save("Ada")
		require.ErrorIs(t, err, errLoggedOut)
		require.Empty(t, s.visit(0, token).user)

		// The save begins from well before the logout to well after it.
		saved, refused := 0, 0
		for delay := time.Duration(0); delay < 40*time.Millisecond; delay += 500 * time.Microsecond {
			token := s.save(0, "", "Ada")
			saving, leaving := s.visit(1, token), s.visit(2, token)
			var logout sync.WaitGroup
			logout.Go(func() {
				time.Sleep(20 * time.Millisecond)
				assert.NoError(t, leaving.logOut())
			})
			time.Sleep(delay)
			if _, err := saving.save("Ada"); err == nil {
				saved++
			} else {
				refused++
			}
			logout.Wait()
			require.Empty(t, s.visit(0, token).user)
		}
		require.NotZero(t, saved)
		require.NotZero(t, refused)
	})
}

func open(t *testing.T) *kvstore.DB {
	db, err := kvstore.Open("", nil)
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	return db
}

func requestWith(token string) *http.Request {
	r := httptest.NewRequest("GET", "/", nil)
	r.AddCookie(&http.Cookie{Name: "session", Value: token})
	return r
}

// With IdleTimeout, scs saves the session of a request that only reads.
func TestScsAnswersARequestThatALoginOvertakes(t *testing.T) {
	db, m := open(t), *scsDefaults
	m.IdleTimeout = time.Minute
	useWithScs(&m, db)
	serve := func(token string, handle func(context.Context)) *http.Response {
		w := httptest.NewRecorder()
		m.LoadAndSave(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			handle(r.Context())
			w.WriteHeader(http.StatusAccepted)
		})).ServeHTTP(w, requestWith(token))
		return w.Result()
	}
	token := serve("", func(ctx context.Context) { m.Put(ctx, "cart", "tea") }).Cookies()[0].Value

	overtaken := serve(token, func(context.Context) {
		serve(token, func(ctx context.Context) { require.NoError(t, m.RenewToken(ctx)) })
	})
	require.Equal(t, http.StatusAccepted, overtaken.StatusCode)
	require.Empty(t, overtaken.Cookies(), "the old token would replace that of the login")

	require.NoError(t, db.Close())
	require.Equal(t, http.StatusInternalServerError, serve(token, func(context.Context) {}).StatusCode)
}

func TestScsCannotIterate(t *testing.T) {
	m := *scsDefaults
	useWithScs(&m, open(t))
	require.ErrorContains(t, m.Iterate(t.Context(), nil), "cannot be listed")
}

func TestGorillaKeepsTheMaxAgeOfASession(t *testing.T) {
	db := open(t)
	store := &gorillaStore{db, sessions.Options{MaxAge: 3600}}
	for _, maxAge := range []int{30 * 24 * 3600, 0} {
		session, err := store.New(requestWith(""), "session")
		require.NoError(t, err)
		session.Options.MaxAge = maxAge
		require.NoError(t, store.Save(requestWith(""), httptest.NewRecorder(), session))

		w, r := httptest.NewRecorder(), requestWith(session.ID)
		session, err = store.New(r, "session")
		require.NoError(t, err)
		require.NoError(t, store.Save(r, w, session))
		require.Equal(t, maxAge, w.Result().Cookies()[0].MaxAge)
	}

	var onlyValues bytes.Buffer
	require.NoError(t, gob.NewEncoder(&onlyValues).Encode(map[any]any{"user": "Ada"}))
	_, err := db.Put(t.Context(), sessionKey("session=old"), onlyValues.Bytes())
	require.NoError(t, err)
	session, err := store.New(requestWith("old"), "session")
	require.NoError(t, err)
	require.Equal(t, "Ada", session.Values["user"])
	require.Equal(t, 3600, session.Options.MaxAge)
}

func TestGorillaRenewsAToken(t *testing.T) {
	db := open(t)
	store := &gorillaStore{db: db}
	w, r := httptest.NewRecorder(), httptest.NewRequest("GET", "/", nil)
	session, err := store.Get(r, "session")
	require.NoError(t, err)
	session.Values["user"] = "Ada"
	for _, maxAge := range []int{0, -1, 0} {
		session.Options.MaxAge = maxAge
		require.NoError(t, session.Save(r, w))
	}

	var users []string
	for _, line := range w.Header().Values("Set-Cookie") {
		cookie, err := http.ParseSetCookie(line)
		require.NoError(t, err)
		v, err := visitByGorilla(db, cookie.Value)
		require.NoError(t, err)
		users = append(users, v.user)
	}
	require.Equal(t, []string{"", "", "Ada"}, users)
}
