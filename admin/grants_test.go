package admin

import (
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/access"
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

func TestTheVerdictNamesMembersWithOtherGrants(t *testing.T) {
	require.Empty(t, diagnoseGrants(&kvstore.Status{NodeID: "a"}))
	found := diagnoseCluster(&kvstore.Status{NodeID: "a", Ready: true, OtherGrants: []string{"b", "c"}}, nil, nil, time.Time{})
	require.Len(t, found, 1)
	require.Equal(t, "The grants of b, c differ from those of a.", found[0].Summary)
}

func TestTheVerdictTellsOfFaultyGrants(t *testing.T) {
	found := diagnoseCluster(&kvstore.Status{NodeID: "a", Ready: true, GrantsFault: "grants.yaml: line 3",
		Advice: "a keeps its earlier grants, and has revoked nothing: grants.yaml: line 3"}, nil, nil, time.Time{})
	require.Equal(t, []finding{{severityWarning, "a keeps its earlier grants, and has revoked nothing.", "Fix the new ones: grants.yaml: line 3"}}, found)
}
