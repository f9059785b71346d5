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

// maxBody is one byte more than the default Options.MaxValueBytes, so that Put rejects an oversized body instead of
// storing it truncated.
const maxBody = 1<<20 + 1

// handler serves GET, PUT and DELETE of /kv/{key}. ?level= is one, quorum, all,
// or a number of replicas; the ETag is the version.
//
// Everything after /kv/ is the key, slashes and dots too, with %XX for bytes that a path
// cannot have. http.ServeMux would redirect "a//b" and "a/../b" to other keys, so it
// is not used.
//
// A request can wait in a socket for a long time, for example while the process is suspended. This handler still
// applies such a stale write, which may overwrite a newer one. Package gateway refuses stale writes.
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
			// Package http cancels a request even if the client has only closed its sending side, so ignore
			// cancellation. Options.MaxRequest still limits the call.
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
	// An error here means that the client has disconnected.
	_, _ = w.Write(item.Value)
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

// statuses maps kvstore errors to HTTP statuses that tell the client what to do next.
var statuses = []struct {
	err    error
	status int
}{
	{kvstore.ErrNotFound, http.StatusNotFound},
	{kvstore.ErrInvalid, http.StatusBadRequest},
	{kvstore.ErrKeyTooLarge, http.StatusRequestURITooLong},
	{kvstore.ErrValueTooLarge, http.StatusRequestEntityTooLarge},
	{kvstore.ErrTimeout, http.StatusGatewayTimeout},
	// ErrPartial leaves the outcome unknown, like a timeout, but is reported sooner.
	{kvstore.ErrPartial, http.StatusGatewayTimeout},
	{kvstore.ErrNoSpace, http.StatusInsufficientStorage},
	{kvstore.ErrUnavailable, http.StatusServiceUnavailable},
	{kvstore.ErrOverloaded, http.StatusServiceUnavailable},
	{kvstore.ErrNotReady, http.StatusServiceUnavailable},
	{kvstore.ErrClockSkew, http.StatusServiceUnavailable},
	{kvstore.ErrClosed, http.StatusServiceUnavailable},
}

// writeError responds with err. The status tells the client what to do, and the Outcome header tells it whether a
// failed write may still become visible. PUT and DELETE are idempotent, so the client may retry them either way.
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
