package admin

import (
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/access"
)

func TestEveryRouteHasAClassAndShowsOnlyGrantedKeys(t *testing.T) {
	db := open(t, &kvstore.Options{Grants: []kvstore.Grant{{Name: "monitor", Tokens: []string{"monitor"}}, {Name: "shop", Tokens: []string{"shop"}, Read: []string{"cart/"}}}})
	for _, key := range []string{"cart/1", "user/1", kvstore.Group("user/g").Key("cart/2")} {
		_, err := db.Put(ctx, key, []byte("v"))
		require.NoError(t, err)
	}
	for _, keys := range []*Credentials{{}, {Token: "all"}} {
		h := Handler(db, &Options{Token: "all", Keys: keys})
		ask := func(token, path string, status int) string {
			w, r := httptest.NewRecorder(), httptest.NewRequest("GET", path, nil)
			r.Header.Set("Authorization", "Bearer "+token)
			h.ServeHTTP(w, r)
			require.Equal(t, status, w.Code, "%s as %s: %s", path, token, w.Body)
			return w.Body.String()
		}
		ask("shop", "/console/api/key?key=user/1", 403)
		ask("shop", "/console/api/key?key=cart/2&group=user/g", 403)
		ask("shop", "/console/api/keys?group=user/g", 403)
		require.Contains(t, ask("shop", "/console/api/keys", 200), "cart/1")
		require.Contains(t, ask("all", "/console/api/keys", 200), "user/1")
		ask("shop", "/console/api/keys?prefix=user/", 403)
		ask("shop", "/console/api/keys?group=user/g&prefix=cart/", 403)
		for path, route := range routes {
			require.NotZero(t, route.class, path)
			if route.class == access.Open {
				continue
			}
			path += "?key=cart/1"
			ask("wrong", path, 401)
			require.NotContains(t, ask("shop", path, 200), "user/")
			if route.class == access.Status {
				require.NotContains(t, ask("monitor", path, 200), "cart/")
			} else {
				ask("monitor", path, 403)
			}
		}
	}
}
