package gateway

import (
	"encoding/json"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestGroups(t *testing.T) {
	db := open(t, nil)
	c, ann := caller{t, Handler(db, nil)}, kvstore.Group("sessions/ann")
	c.want(204, "PUT /kv/phone?group=sessions/ann", "1")
	c.want(204, "POST /batch?group=sessions/ann", `{"writes":[{"key":"desk","value":"2"},{"group":"sessions/bob","key":"desk","value":"3"}]}`)
	c.want(204, "POST /counters/hits?group=a%26b", `{"add":2}`)
	c.want(204, "POST /sets/tags?group=a%26b", `{"add":["x"]}`)
	c.want(204, "PUT /kv/phone", "plain")

	it, err := db.Get(t.Context(), ann.Key("desk"))
	require.NoError(t, err)
	require.Equal(t, "2", string(it.Value))
	require.Equal(t, "1", c.get("/kv/?group=sessions/ann&key=phone"))
	require.Contains(t, c.get("/kv/phone?group=sessions/ann&format=json"), `{"group":"sessions/ann","key":"phone","value":"1"`)
	require.JSONEq(t, `{"value":2}`, c.get("/counters/hits?group=a%26b"))
	require.JSONEq(t, `{"elements":["x"]}`, c.get("/sets/tags?group=a%26b"))
	require.Equal(t, `counter; route="/counters/hits?group=a%26b"`, c.want(200, "GET /kv/hits?group=a%26b", "").Header().Get("Value-Kind"))
	got := c.items(200, "POST /batch/get?group=sessions/ann", `{"keys":["desk",{"group":"sessions/bob","key":"desk"},{"base64":"cGhvbmU="}]}`)
	require.EqualValues(t, "231", *got[0].Value+*got[1].Value+*got[2].Value)
	require.Empty(t, c.get("/scan?group="), "a group without a name is not everything")

	for query, keys := range map[string]int{"group=sessions/ann": 2, "": 6} {
		all := c.items(200, "GET /scan?"+query, "")
		require.Len(t, all, keys)
		for i, last := range all[:keys-1] {
			next := query + "&limit=1&cursor=" + string(last.Key)
			if query == "" && last.Group != nil {
				next += "&cursor_group=" + url.QueryEscape(string(*last.Group))
			}
			require.Equal(t, all[i+1:i+2], c.items(200, "GET /scan?"+next, ""))
			key := string(last.Key)
			if last.Group != nil {
				key = kvstore.Group(*last.Group).Key(key)
			}
			next = query + "&limit=1&cursor=" + kvstore.Cursor(key).Text()
			require.Equal(t, all[i+1:i+2], c.items(200, "GET /scan?"+next, ""))
			c.want(400, "GET /scan?"+next[:len(next)-2], "")
		}
	}

	got = c.items(200, "GET /scan?group=sessions/ann&prefix=ph", "")
	require.Len(t, got, 1)
	require.EqualValues(t, "1", *got[0].Value)
	require.Empty(t, c.get("/scan?group=sessions/ann&prefix=ph&cursor=phone"))
	c.want(400, "GET /scan?group=a&cursor=x&cursor_group=b", "")
	c.want(400, "DELETE /kv/?group=sessions/ann", "")
	c.want(204, "DELETE /kv/phone?group=sessions/ann", "")
	c.want(404, "GET /kv/phone?group=sessions/ann", "")
	require.Equal(t, "plain", c.get("/kv/phone"))

	var problem struct{ Failed []struct{ Group, Key string } }
	body := c.want(413, "POST /batch?group=g", `{"writes":[{"key":"big","value":"`+strings.Repeat("v", 2<<20)+`"}]}`).Body
	require.NoError(t, json.Unmarshal(body.Bytes(), &problem))
	require.Equal(t, []struct{ Group, Key string }{{"g", "big"}}, problem.Failed)
}

func TestCountersAndSetsExpire(t *testing.T) {
	c := caller{t, Handler(open(t, nil), nil)}
	left := func(key string) time.Duration {
		return time.Until(c.items(200, "GET /kv/"+key+"?format=json", "")[0].Expires).Round(time.Hour)
	}
	for route, change := range map[string]string{"counters": `{"add":2}`, "sets": `{"add":["x"]}`} {
		post := "POST /" + route + "/" + route
		c.want(204, post+"?ttl_if_none=1h", change)
		c.want(204, post+"?ttl_if_none=5h", change)
		require.Equal(t, time.Hour, left(route))
		c.want(204, post+"?ttl=3h", change)
		require.Equal(t, 3*time.Hour, left(route))
		c.want(400, post+"?ttl=1h&ttl_if_none=1h", change)
	}
	require.JSONEq(t, `{"value":7}`, c.want(200, "POST /counters/counters?get=true", `{"add":1}`).Body.String())
}

func TestAlteredGroupKeyIsRefused(t *testing.T) {
	c := caller{t, Handler(open(t, nil), nil)}
	key := url.QueryEscape(kvstore.Group("g").Key("a") + "x")
	c.want(400, "PUT /kv/?key="+key, "v")
	c.want(400, "POST /counters/?key="+key, `{"add":1}`)
	c.want(404, "GET /kv/?key="+key, "")
	c.want(204, "DELETE /kv/?key="+key, "")
}
