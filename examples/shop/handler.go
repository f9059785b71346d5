package main

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"example.com/kvstore"
)

// handler returns the shop's HTTP API. It omits checks that have nothing to do with the store: anybody may log in
// under any name, edit articles and set flags.
func (s *shop) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /login/{user}", func(w http.ResponseWriter, r *http.Request) {
		token, err := s.logIn(r.Context(), r.PathValue("user"))
		writeResult(w, token, err)
	})
	mux.HandleFunc("POST /logout", s.requireLogin(func(r *http.Request, user string) (any, error) {
		return "ok", s.logOutEverywhere(r.Context(), user)
	}))
	mux.HandleFunc("GET /cart", s.requireLogin(func(r *http.Request, user string) (any, error) {
		return s.cart(r.Context(), user)
	}))
	mux.HandleFunc("POST /cart/{product}", s.requireLogin(func(r *http.Request, user string) (any, error) {
		return "ok", s.addToCart(r.Context(), user, r.PathValue("product"), kvstore.RequestID(r.Header.Get("Idempotency-Key")))
	}))
	mux.HandleFunc("DELETE /cart/{product}", s.requireLogin(func(r *http.Request, user string) (any, error) {
		return "ok", s.removeFromCart(r.Context(), user, r.PathValue("product"))
	}))
	mux.HandleFunc("PUT /names/{name}", s.requireLogin(func(r *http.Request, user string) (any, error) {
		return "ok", s.setName(r.Context(), user, r.PathValue("name"))
	}))
	mux.HandleFunc("DELETE /names", s.requireLogin(func(r *http.Request, user string) (any, error) {
		return "ok", s.setName(r.Context(), user, "")
	}))
	mux.HandleFunc("GET /feed", s.requireLogin(func(r *http.Request, user string) (any, error) {
		return s.feed(r.Context(), user)
	}))
	mux.HandleFunc("POST /feed/{text}", s.requireLogin(func(r *http.Request, user string) (any, error) {
		return "ok", s.addToFeed(r.Context(), user, event{ID: rand.Text(), Time: time.Now(), Text: r.PathValue("text")})
	}))
	mux.HandleFunc("GET /articles", s.requireLogin(func(r *http.Request, _ string) (any, error) {
		return s.articlesIn(r.Context(), r.FormValue("category"))
	}))
	mux.HandleFunc("PUT /articles/{id}", s.requireLogin(func(r *http.Request, _ string) (any, error) {
		a := article{ID: r.PathValue("id"), Category: r.FormValue("category"), Title: r.FormValue("title")}
		return "ok", s.saveArticle(r.Context(), a)
	}))
	mux.HandleFunc("DELETE /articles/{id}", s.requireLogin(func(r *http.Request, _ string) (any, error) {
		return "ok", s.deleteArticle(r.Context(), r.PathValue("id"))
	}))
	for method, on := range map[string]bool{"PUT": true, "DELETE": false} {
		mux.HandleFunc(method+" /flags/{name}", func(w http.ResponseWriter, r *http.Request) {
			writeResult(w, "ok", s.setFlag(r.Context(), r.PathValue("name"), on))
		})
	}
	return mux
}

// requireLogin wraps serve with a session check and a rate limit. Clients send their user name and session token by
// basic authentication.
func (s *shop) requireLogin(serve func(r *http.Request, user string) (any, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if s.enabled("closed") {
			http.Error(w, "the shop is closed", http.StatusServiceUnavailable)
			return
		}
		user, token, _ := r.BasicAuth()
		allowed := false
		err := s.useSession(r.Context(), user, token)
		if err == nil {
			allowed, err = s.allow(r.Context(), user)
		}
		switch {
		case errors.Is(err, kvstore.ErrNotFound):
			http.Error(w, "log in first", http.StatusUnauthorized)
		case err != nil:
			writeResult(w, nil, err)
		case !allowed:
			w.Header().Set("Retry-After", s.retryAfter(r.Context(), user))
			http.Error(w, "too many requests", http.StatusTooManyRequests)
		default:
			result, err := serve(r, user)
			writeResult(w, result, err)
		}
	}
}

func writeResult(w http.ResponseWriter, result any, err error) {
	switch {
	case err == nil:
		w.Header().Set("Content-Type", "application/json")
		// Encoding fails if the client has disconnected.
		_ = json.NewEncoder(w).Encode(result)
	case errors.Is(err, errTaken):
		http.Error(w, errTaken.Error(), http.StatusConflict)
	case errors.Is(err, kvstore.ErrInvalid), errors.Is(err, kvstore.ErrKeyTooLarge), errors.Is(err, kvstore.ErrValueTooLarge):
		http.Error(w, "that is too long", http.StatusBadRequest)
	default:
		// Hide the error text, which may contain a key and therefore a session token.
		http.Error(w, "try again", http.StatusServiceUnavailable)
	}
}
