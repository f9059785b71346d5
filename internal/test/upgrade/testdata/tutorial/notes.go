package main

import (
	"errors"
	"io"
	"net/http"

	"example.com/kvstore"
)

func notes(db kvstore.Store) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("PUT /notes/{name}", func(w http.ResponseWriter, r *http.Request) {
		text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 64<<10))
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		if _, err := db.Put(r.Context(), "notes/"+r.PathValue("name"), text); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		}
	})
	mux.HandleFunc("GET /notes/{name}", func(w http.ResponseWriter, r *http.Request) {
		item, err := db.Get(r.Context(), "notes/"+r.PathValue("name"))
		switch {
		case errors.Is(err, kvstore.ErrNotFound):
			http.NotFound(w, r)
		case err != nil:
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
		default:
			w.Header().Set("Content-Type", "text/plain; charset=utf-8")
			w.Write(item.Value)
		}
	})
	return mux
}
