package gateway

import (
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestGroupScanTellsCursorsFromNames(t *testing.T) {
	db := open(t, nil)
	c := caller{t, Handler(db, nil)}
	group := kvstore.Group("g")
	for _, name := range []string{"a", "b", "\xff\x01", "\ufffd", kvstore.Group("other").Key("a")} {
		_, err := db.Put(t.Context(), group.Key(name), []byte("v"))
		require.NoError(t, err)
	}
	after := func(cursor string) string { return "GET /scan?group=g&cursor=" + url.QueryEscape(cursor) }
	all := c.items(200, after(""), "")
	require.Len(t, all, 5)
	for i, item := range all {
		name := string(item.Key)
		raw := group.Key(name)
		require.ElementsMatch(t, all[i+1:], c.items(200, after(name), ""))
		require.ElementsMatch(t, all[i+1:], c.items(200, after(raw), ""))
		c.want(400, after(raw[:len(raw)-1]), "")
		mangled := string([]rune(raw)) // The conversion replaces invalid UTF-8 as JSON does.
		c.want(400, after(mangled), "")
		c.want(200, after(mangled)+"&cursor_group=g", "")
	}
}
