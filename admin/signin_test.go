package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

func TestPromptsNameTheOptionOfTheirToken(t *testing.T) {
	db := open(t, &kvstore.Options{AdminToken: "for-admins"})
	h := Handler(db, &Options{Token: "for-admins"})
	require.Contains(t, get(h, "/console/api/state").Body.String(), `the token in Options.AdminToken (KVSTORE_ADMIN_TOKEN)"`)

	h = Handler(db, &Options{Token: "for-status", Keys: &Credentials{}})
	require.Contains(t, get(h, "/console/api/state").Body.String(), `the token in admin.Options.Token"`)
	require.Equal(t, "Enter the token in admin.Options.Token.", h.(*handler).keysPrompt())

	db = open(t, &kvstore.Options{Grants: []kvstore.Grant{}})
	h = Handler(db, &Options{Keys: &Credentials{Token: "for-keys"}})
	require.Contains(t, get(h, "/console/api/state").Body.String(), `requires a token from Options.Grants"`)
	require.Equal(t, "Enter the token in admin.Options.Keys, or a token from Options.Grants.", h.(*handler).keysPrompt())
}
