//go:build system || invariants

package defaults

import (
	"fmt"
	"strings"
)

// route returns the row for an HTTP request. The name lists the method, the path, and then parameters and headers.
// op.fill supplies any value that the name omits.
func route(name string, c class, suits kind, needs need, r rule, body func(*op) string, note func(*op, *response)) *row {
	words := strings.Fields(strings.Split(name, ",")[0])
	run := func(o *op) { o.exchange(words, body, note) }
	return &row{name: name, class: c, suits: suits, needs: needs, rule: r, way: overHTTP, run: run}
}

var httpCalls = []*row{
	route("GET /kv/", plainRead, plain, anyKey, look, nil, noteValue),
	route("GET /kv/ format=json level=strong", strongRead, plain, anyKey, look, nil, noteItem),
	route("HEAD /kv/", plainRead, plain, anyKey, look, nil, noteHeaders),
	route("PUT /kv/", plainWrite, plain, anyKey, put, (*op).newText, noteWrite),
	route("PUT /kv/ ttl", plainWrite, plain, anyKey, put, (*op).newText, noteWrite),
	route("PUT /kv/ keep_ttl ttl", strongWrite, plain, anyKey, put, (*op).newText, noteWrite),
	route("PUT /kv/ level=strong", strongWrite, plain, anyKey, put, (*op).newText, noteWrite),
	route("PUT /kv/ replaces", causalWrite, plain, knownVersion, put, (*op).newText, noteWrite),
	route("PUT /kv/ If-None-Match=*", strongWrite, absent, anyKey, ifAbsent(put), (*op).newText, noteWrite),
	route("PUT /kv/ If-Match", strongWrite, plain, knownVersion, put, (*op).newText, noteWrite),
	route("PUT /kv/ If-Match=* keep_ttl", strongWrite, plain, anyKey, ifPresent(put), (*op).newText, noteWrite),
	route("DELETE /kv/", plainWrite, plain, anyKey, remove, nil, noteStatus),
	route("DELETE /kv/ replaces", causalWrite, plain, knownVersion, remove, nil, noteStatus),
	route("DELETE /kv/ If-Match", strongWrite, plain, knownVersion, remove, nil, noteWrite),
	route("DELETE /kv/ If-Match=*", strongWrite, plain, anyKey, ifPresent(remove), nil, noteWrite),
	route("POST /touch/ ttl", strongWrite, plain, anyKey, touch, nil, noteStatus),

	route("GET /counters/", plainRead, counter, anyKey, reading(counter, itsCount), nil, noteCount),
	route("POST /counters/ ttl", strongWrite, counter, anyKey, changing(counter, addDelta), addition, noteStatus),
	route("POST /counters/ get=true ttl_if_none Idempotency-Key", strongWrite, counter, anyKey,
		telling(changing(counter, addDelta), itsCount), addition, noteCount),
	route("GET /sets/", plainRead, set, anyKey, reading(set, itsElements), nil, noteElements),
	route("POST /sets/", strongWrite, set, anyKey, changing(set, changeElements), func(o *op) string {
		return fmt.Sprintf(`{"remove":[%q]}`, o.toRemove())
	}, noteStatus),
	route("POST /sets/ ttl_if_none", strongWrite, set, anyKey, changing(set, changeElements), func(o *op) string {
		return fmt.Sprintf(`{"add":[%q],"remove":[%q]}`, o.toAdd(), o.toRemove())
	}, noteStatus),

	route("POST /batch, a put", plainWrite, plain, anyKey, put, func(o *op) string {
		return fmt.Sprintf(`{"writes":[{"key":%q,"value":%q,"ttl":"%v"}]}`, o.nameOverHTTP(), o.newText(), o.newTTL())
	}, noteStatus),
	route("POST /batch, a delete", plainWrite, plain, anyKey, remove, func(o *op) string {
		return fmt.Sprintf(`{"writes":[{"key":%q,"delete":true}]}`, o.nameOverHTTP())
	}, noteStatus),
	route("POST /batch/get", plainRead, plain, anyKey, look, func(o *op) string {
		return fmt.Sprintf(`{"keys":[%q]}`, o.nameOverHTTP())
	}, noteItem),
	route("GET /scan prefix", scan, plain, ordinaryKey, look, nil, noteScan),
	route("GET /scan", scan, plain, groupKey, look, nil, noteScan),
	route("GET /watch key", watch, plain, anyKey, look, nil, noteEvents),
}

func addition(o *op) string { return fmt.Sprintf(`{"add":%d}`, o.newDelta()) }
