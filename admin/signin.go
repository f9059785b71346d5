package admin

import (
	"net/http"
	"strings"

	"example.com/kvstore/internal/base/wording"
	"example.com/kvstore/internal/bridge"
	"example.com/kvstore/internal/web"
)

// isSignInPrompt reports whether the console answers a refusal by asking its user for a token.
func isSignInPrompt(r *http.Request, refusal *web.Problem) bool {
	return refusal.Status == http.StatusUnauthorized && r.URL.Path == "/console/api/state"
}

// promptForSignIn refuses r with a message that names the token for the console.
func (h *handler) promptForSignIn(w http.ResponseWriter, r *http.Request, refusal *web.Problem) {
	prompt := web.NewProblem(refusal.Status, refusal.Code, "the node requires "+h.describeTokens(&h.guard, "admin.Options.Token"))
	if r.Header.Get("Authorization") == "" {
		// A newly opened console has no token yet, which is no event for the audit log.
		prompt.Send(w)
		return
	}
	h.guard.Reject(w, r, prompt)
}

// keysPrompt returns the sentence with which the console asks for a token for keys, or "" if it shows no keys.
func (h *handler) keysPrompt() string {
	if h.keyGuard == nil {
		return ""
	}
	if h.keyGuard.HasToken() {
		return "Enter " + h.describeTokens(h.keyGuard, "admin.Options.Keys") + "."
	}
	return "Enter " + h.describeTokens(&h.guard, "admin.Options.Token") + "."
}

// describeTokens names the flags or options that hold the tokens which guard accepts. A Go program sets guard's own
// token in the given option.
func (h *handler) describeTokens(guard *web.Authenticator, option string) string {
	var tokens []string
	isAdminToken := bridge.Of[interface{ IsAdminToken(string) bool }](h.db).IsAdminToken
	switch {
	case isAdminToken(guard.Token):
		tokens = append(tokens, wording.Of("the token in {Options.AdminToken (KVSTORE_ADMIN_TOKEN)|--admin-token}"))
	case guard.HasToken():
		tokens = append(tokens, wording.Of("the token in {"+option+"|--token}"))
	}
	if guard.Authorizer.HasGrants() || !guard.HasToken() {
		tokens = append(tokens, wording.Of("a token from {Options.Grants|--grants}"))
	}
	return strings.Join(tokens, ", or ")
}
