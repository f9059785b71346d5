package gateway

import (
	"context"
	_ "embed"
	"maps"
	"net/http"
	"slices"
	"strings"

	"example.com/kvstore/internal/web"
)

// A route is a path and its methods. If the path ends in a slash, all that follows is a key.
type route struct {
	path    string
	methods map[string]operation
}

type operation struct {
	serve  func(*call) error
	params []string // that the query may have
}

// storeOperation is one that calls the store, and so has a level and a timeout.
func storeOperation(serve func(*call) error, params ...string) operation {
	return operation{serve, append(params, "level", "timeout")}
}

var routes = []route{
	{"/kv/", map[string]operation{
		"GET":    storeOperation((*call).get, "key", "format"),
		"HEAD":   storeOperation((*call).get, "key", "format"),
		"PUT":    storeOperation((*call).put, "key", "ttl", "replaces", "sloppy"),
		"DELETE": storeOperation((*call).delete, "key", "replaces", "sloppy"),
	}},
	{"/counters/", map[string]operation{
		"GET":  storeOperation(merging((*call).readCounter), "key"),
		"POST": storeOperation(merging((*call).changeCounter), "key"),
	}},
	{"/sets/", map[string]operation{
		"GET":  storeOperation(merging((*call).readSet), "key"),
		"POST": storeOperation(merging((*call).changeSet), "key"),
	}},
	{"/batch", map[string]operation{"POST": storeOperation((*call).apply, "sloppy")}},
	{"/batch/get", map[string]operation{"POST": storeOperation((*call).getMany)}},
	{"/scan", map[string]operation{"GET": storeOperation((*call).scan, "prefix", "cursor", "limit")}},
	{"/openapi.json", map[string]operation{"GET": {serve: (*call).describe}}},
}

// findRoute takes the path as it is: cleaning it would name another key.
func findRoute(path string) (_ *route, key string) {
	for i, r := range routes {
		if key, ok := strings.CutPrefix(path, r.path); ok && (key == "" || strings.HasSuffix(r.path, "/")) {
			return &routes[i], key
		}
	}
	return nil, ""
}

// serve answers the request, or returns an error and has sent nothing.
func (c *call) serve(r *route) error {
	if r == nil {
		return web.Refusal(http.StatusNotFound, "no_route", "no such path; keys are at /kv/{key}, or at /kv/?key={key} if they have . or .. between slashes, and /openapi.json lists the rest")
	}
	op, ok := r.methods[c.r.Method]
	if !ok {
		return web.WrongMethod(c.w, strings.Join(slices.Sorted(maps.Keys(r.methods)), ", "))
	}
	if err := c.checkHeaders(); err != nil {
		return err
	}
	if err := c.params.parse(c.r.URL.RawQuery, op.params); err != nil {
		return err
	}
	if c.timeout > 0 {
		var cancel context.CancelFunc
		c.ctx, cancel = context.WithTimeout(c.ctx, c.timeout)
		defer cancel()
	}
	return op.serve(c)
}

// checkHeaders refuses the headers that would cost the caller data if they were ignored.
func (c *call) checkHeaders() error {
	switch h := c.r.Header; {
	case h["If-Match"] != nil, h["If-Unmodified-Since"] != nil, h["If-None-Match"] != nil && !c.reads():
		return notImplemented("there are no conditional writes, so If-Match, If-Unmodified-Since, and If-None-Match on a write, cannot be honoured; ?replaces=VERSION keeps concurrent values as siblings")
	case c.reads():
	case h["Content-Range"] != nil:
		return invalidf("a part of a value cannot be written; send all of it, without Content-Range")
	case h["Content-Encoding"] != nil && h.Get("Content-Encoding") != "identity":
		return web.Refusal(http.StatusUnsupportedMediaType, "unsupported_encoding", "bodies are taken as they are; leave Content-Encoding out")
	}
	return nil
}

func (c *call) reads() bool { return c.r.Method == http.MethodGet || c.r.Method == http.MethodHead }

//go:embed openapi.json
var openAPI []byte

func (c *call) describe() error { return c.send(http.StatusOK, web.JSON, openAPI) }
