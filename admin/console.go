package admin

import (
	"embed"
	"encoding/json"
	"errors"
	"io/fs"
	"net/http"
	"path"
	"strconv"
	"sync"

	"example.com/kvstore"
	"example.com/kvstore/internal/access"
	"example.com/kvstore/internal/web"
)

// This file serves the console's static files, which reveal nothing about the node. All data is served under
// /console/api/, whose formats may change in any release.

//go:embed console
var consoleFiles embed.FS

// contentPolicy is the console's Content-Security-Policy. It lets the page load only its own files, and forbids
// turning strings into markup.
const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

var mediaTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".svg":  "image/svg+xml",
}

// assets returns the console's static files, keyed by URL path.
var assets = sync.OnceValue(func() map[string][]byte {
	all := map[string][]byte{}
	names, _ := fs.Glob(consoleFiles, "console/*") // the constant pattern is valid
	for _, name := range names {
		all["/"+name], _ = consoleFiles.ReadFile(name) // reading an embedded file cannot fail
	}
	return all
})

func (h *handler) serveAsset(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Security-Policy", contentPolicy)
	writeBody(w, mediaTypes[path.Ext(r.URL.Path)], assets()[r.URL.Path])
}

// serveConsole serves the console's HTML page. A browser cannot send a token before it has loaded the page, so a
// 401 response also contains the page, which then prompts for the token.
func (h *handler) serveConsole(w http.ResponseWriter, r *http.Request) {
	status := http.StatusOK
	body := assets()["/console/index.html"]
	if _, p := h.guard.Authenticate(r); p != nil {
		if p.Status != http.StatusUnauthorized {
			p.Send(w)
			return
		}
		status = p.Status
		w.Header().Set("WWW-Authenticate", `Bearer realm="kvstore"`)
	}
	web.SetContentType(w, mediaTypes[".html"])
	w.Header().Set("Content-Security-Policy", contentPolicy)
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	_, _ = w.Write(body) // fails only if the client has disconnected
}

// redirectToConsole redirects /console to /console/. The location is relative, so it works under any path prefix.
func (h *handler) redirectToConsole(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Location", "console/")
	w.WriteHeader(http.StatusFound)
}

// writeJSON responds with value as JSON, or with err if that is not nil.
func writeJSON(w http.ResponseWriter, value any, err error) {
	var body []byte
	if err == nil {
		body, err = json.Marshal(value)
	}
	writeEncodedJSON(w, body, err)
}

// writeEncodedJSON responds with the JSON in body, or with err if that is not nil. It forbids caching, because the
// body may contain user data.
func writeEncodedJSON(w http.ResponseWriter, body []byte, err error) {
	switch {
	case errors.Is(err, access.ErrDenied):
		web.AccessDeniedProblem(err).Send(w)
	case errors.Is(err, kvstore.ErrInvalid), errors.Is(err, kvstore.ErrKeyTooLarge):
		web.NewProblem(http.StatusBadRequest, "invalid", trimPackagePrefix(err.Error())).Send(w)
	case err != nil:
		web.NewProblem(http.StatusServiceUnavailable, "unavailable", trimPackagePrefix(err.Error())).Send(w)
	default:
		web.SetContentType(w, web.JSON)
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		_, _ = w.Write(body) // fails only if the client has disconnected
	}
}
