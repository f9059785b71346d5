package main

import (
	"encoding/gob"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"time"

	"example.com/kvstore"
)

// A changeNews is one line of the answer to POST /change. The last one has an Error or is Done.
type changeNews struct {
	Progress kvstore.Progress
	Error    string
	Done     bool
}

// resizeAPI is the part of the API that -grow and -autoscale add:
//
//	PUT /batch     stores pairs
//	POST /batch    answers with the pairs and their values
//	POST /plan     answers with the plan of a change
//	POST /change   carries a change out, and answers with its news
//	GET /loads     those of all members, over a second
func resizeAPI(mux *http.ServeMux, db *kvstore.DB) {
	mux.Handle("PUT /batch", taking(gob.NewDecoder, func(_ http.ResponseWriter, r *http.Request, pairs []pair) error {
		var b kvstore.Batch
		for _, p := range pairs {
			b.Put(p.Key, p.Value)
		}
		return db.Apply(r.Context(), &b)
	}))
	mux.Handle("POST /batch", taking(gob.NewDecoder, func(w http.ResponseWriter, r *http.Request, pairs []pair) error {
		keys := make([]string, len(pairs))
		for i, p := range pairs {
			keys[i] = p.Key
		}
		items, err := db.GetMany(r.Context(), keys)
		if err != nil {
			return err
		}
		for i, item := range items {
			pairs[i].Value = item.Value
		}
		return gob.NewEncoder(w).Encode(pairs)
	}))
	mux.Handle("POST /plan", taking(json.NewDecoder, func(w http.ResponseWriter, r *http.Request, c kvstore.Change) error {
		plan, err := db.Plan(r.Context(), c)
		if err != nil {
			return err
		}
		return json.NewEncoder(w).Encode(plan)
	}))
	mux.Handle("POST /change", taking(json.NewDecoder, func(w http.ResponseWriter, r *http.Request, c kvstore.Change) error {
		out := json.NewEncoder(w)
		for progress, err := range db.Change(r.Context(), c) {
			if err != nil {
				return out.Encode(changeNews{Error: err.Error()})
			}
			_ = out.Encode(changeNews{Progress: progress}) // if the caller is gone, the context ends
			_ = http.NewResponseController(w).Flush()
		}
		return out.Encode(changeNews{Done: true})
	}))
	mux.HandleFunc("GET /loads", func(w http.ResponseWriter, r *http.Request) {
		loads, err := db.Loads(r.Context(), time.Second)
		if err != nil {
			fail(w, err)
			return
		}
		_ = json.NewEncoder(w).Encode(slices.DeleteFunc(loads, func(l kvstore.Load) bool { return l.Err != nil }))
	})
}

// taking makes a handler of a function that takes the decoded body.
func taking[T any, D interface{ Decode(any) error }](decoder func(io.Reader) D, serve func(http.ResponseWriter, *http.Request, T) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var body T
		if err := decoder(http.MaxBytesReader(w, r.Body, maxValueBytes)).Decode(&body); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		} else if err := serve(w, r, body); err != nil {
			fail(w, err)
		}
	}
}
