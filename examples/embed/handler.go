package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"example.com/kvstore"
)

// maxBody is the default of Options.MaxValueBytes, and one byte more is read to
// let Put refuse what is larger.
const maxBody = 1<<20 + 1

// handler serves GET, PUT and DELETE of /kv/{key}. ?level= is one, quorum, all,
// or a number of replicas; the ETag is the version.
//
// Everything after /kv/ is the key, slashes and dots too, with %XX for bytes that a path
// cannot have. http.ServeMux would redirect "a//b" and "a/../b" to other keys, so it
// is not used.
//
// It applies a write however long that has waited in a socket, as while the process was stopped, and
// may so overwrite a newer one. Package gateway refuses such writes.
func handler(db *kvstore.DB) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		escaped, ok := strings.CutPrefix(r.URL.EscapedPath(), "/kv/")
		if !ok {
			http.Error(w, "there is only /kv/{key}", http.StatusNotFound)
			return
		}
		do := map[string]func(*kvstore.DB, http.ResponseWriter, *http.Request, string, kvstore.Consistency) error{
			http.MethodGet: handleGet, http.MethodHead: handleGet, http.MethodPut: handlePut, http.MethodDelete: handleDelete,
		}[r.Method]
		if do == nil {
			w.Header().Set("Allow", "GET, HEAD, PUT, DELETE")
			http.Error(w, "use GET, PUT or DELETE", http.StatusMethodNotAllowed)
			return
		}
		key, err := url.PathUnescape(escaped)
		if err != nil {
			err = fmt.Errorf("%w: key: %w", kvstore.ErrInvalid, err)
		}
		var level kvstore.Consistency
		if err == nil {
			level, err = parseLevel(r.URL.Query().Get("level"))
		}
		if err == nil {
			// Package http cancels the request of a caller who has only closed its sending side.
			// Options.MaxRequest still bounds the call.
			err = do(db, w, r.WithContext(context.WithoutCancel(r.Context())), key, level)
		}
		if err != nil {
			writeError(w, err)
		}
	})
}

func handleGet(db *kvstore.DB, w http.ResponseWriter, r *http.Request, key string, level kvstore.Consistency) error {
	item, err := db.Get(r.Context(), key, level)
	if err != nil {
		return err
	}
	setETag(w, item.Version)
	w.Header().Set("Last-Modified", item.Modified.UTC().Format(http.TimeFormat))
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Content-Length", strconv.Itoa(len(item.Value)))
	_, _ = w.Write(item.Value) // an error here means that the client is gone
	return nil
}

func handlePut(db *kvstore.DB, w http.ResponseWriter, r *http.Request, key string, level kvstore.Consistency) error {
	value, err := io.ReadAll(io.LimitReader(r.Body, maxBody))
	if err != nil {
		return fmt.Errorf("%w: body: %w", kvstore.ErrInvalid, err)
	}
	version, err := db.Put(r.Context(), key, value, level)
	if err != nil {
		return err
	}
	setETag(w, version)
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func handleDelete(db *kvstore.DB, w http.ResponseWriter, r *http.Request, key string, level kvstore.Consistency) error {
	if err := db.Delete(r.Context(), key, level); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func setETag(w http.ResponseWriter, v kvstore.Version) {
	w.Header().Set("ETag", strconv.Quote(v.String()))
}

func parseLevel(s string) (kvstore.Consistency, error) {
	for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum, kvstore.All} {
		if s == level.String() {
			return level, nil
		}
	}
	if s == "" {
		return kvstore.Default, nil
	}
	n, err := strconv.Atoi(s)
	if err != nil {
		return 0, fmt.Errorf("%w: level %q; use one, quorum, all or a number of replicas", kvstore.ErrInvalid, s)
	}
	return kvstore.AtLeast(n), nil
}

// statuses maps the errors that a caller can meet, most of all those that tell
// it what to do next, to HTTP.
var statuses = []struct {
	err    error
	status int
}{
	{kvstore.ErrNotFound, http.StatusNotFound},
	{kvstore.ErrInvalid, http.StatusBadRequest},
	{kvstore.ErrKeyTooLarge, http.StatusRequestURITooLong},
	{kvstore.ErrValueTooLarge, http.StatusRequestEntityTooLarge},
	{kvstore.ErrTimeout, http.StatusGatewayTimeout},
	{kvstore.ErrPartial, http.StatusGatewayTimeout}, // like a timeout, only known sooner
	{kvstore.ErrNoSpace, http.StatusInsufficientStorage},
	{kvstore.ErrUnavailable, http.StatusServiceUnavailable},
	{kvstore.ErrOverloaded, http.StatusServiceUnavailable},
	{kvstore.ErrNotReady, http.StatusServiceUnavailable},
	{kvstore.ErrClockSkew, http.StatusServiceUnavailable},
	{kvstore.ErrClosed, http.StatusServiceUnavailable},
}

// writeError answers with the error. A client sees from the status what to do, and
// from Outcome whether a failed write may still be seen: HTTP's PUT and DELETE
// are idempotent, so that it may send them again in any case.
func writeError(w http.ResponseWriter, err error) {
	status := http.StatusInternalServerError
	for _, s := range statuses {
		if errors.Is(err, s.err) {
			status = s.status
			break
		}
	}
	if status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", "1")
	}
	w.Header().Set("Outcome", kvstore.OutcomeOf(err).String())
	http.Error(w, err.Error(), status)
}
