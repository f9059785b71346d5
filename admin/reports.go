package admin

import (
	"net/http"
	"net/url"

	"example.com/kvstore/internal/access"
	"example.com/kvstore/internal/monitor/activity"
	"example.com/kvstore/report"
)

// This file serves the reports on hot keys, slow calls and usage to the console. Each row includes a ready-made URL
// query for its link, because JavaScript cannot easily build a query from a binary key.

// maxListedSizes limits the length of the console's lists of the largest prefixes, keys and groups.
const maxListedSizes = 100

// maxListedHotKeys is the number of hot keys that console/activity.js shows.
const maxListedHotKeys = 20

type rowLink struct {
	Query string `json:"query,omitempty"`
}

func linkTo(n report.Name) rowLink {
	q := url.Values{}
	if n.Truncated {
		return rowLink{}
	}
	if n.Kind == report.Group || n.Kind == report.GroupKey {
		q.Set("group", string(n.Group))
	}
	if n.Kind == report.Key || n.Kind == report.GroupKey {
		q.Set("key", string(n.Key))
	}
	return rowLink{q.Encode()}
}

func (h *handler) serveHotKeys(w http.ResponseWriter, r *http.Request) {
	type row struct {
		report.HotKey
		rowLink
	}
	if err := requestCaller(r).Check("console", access.List, ""); err != nil {
		writeJSON(w, nil, err)
		return
	}
	list, err := h.db.HotKeys(access.ContextWithReportRequester(r.Context(), requestCaller(r)))
	linked := report.List[row]{Rows: []row{}, Scope: list.Scope}
	for _, hot := range activity.PromoteScans(list.Rows, maxListedHotKeys) {
		linked.Rows = append(linked.Rows, row{hot, linkTo(hot.Name)})
	}
	writeJSON(w, linked, err)
}

// serveSlowCalls serves the list of slow calls. A caller that may see the status but may not list keys gets the
// list with all keys hidden.
func (h *handler) serveSlowCalls(w http.ResponseWriter, r *http.Request) {
	type row struct {
		report.SlowCall
		rowLink
	}
	reader, refusal := h.authorize(r, access.List)
	if refusal != nil {
		reader = access.Caller{}
		_, refusal = h.authorize(r, access.Status)
	}
	if refusal != nil {
		h.guard.Reject(w, r, refusal)
		return
	}
	list, err := h.db.SlowCalls(access.ContextWithReportRequester(r.Context(), &reader))
	linked := report.List[row]{Rows: []row{}, Scope: list.Scope}
	for _, call := range list.Rows {
		linked.Rows = append(linked.Rows, row{call, linkTo(call.Name)})
	}
	writeJSON(w, linked, err)
}

type usageReportWithLinks struct {
	report.Usage
	Prefixes []prefixRowWithLink `json:"prefixes"`
	Largest  []sizeRowWithLink   `json:"largest"`
}

type prefixRowWithLink struct {
	report.PrefixSize
	rowLink
}

type sizeRowWithLink struct {
	report.NamedSize
	rowLink
}

func (h *handler) readUsage(r *http.Request) (usageReportWithLinks, error) {
	q, err := parseQuery(r)
	if err != nil {
		return usageReportWithLinks{}, err
	}
	if err := requestCaller(r).Check("console", access.List, ""); err != nil {
		return usageReportWithLinks{}, err
	}
	under := q.Get("prefix")
	u, err := h.db.Usage(access.ContextWithReportRequester(r.Context(), requestCaller(r)), &report.UsageOptions{Prefix: under})
	linked := usageReportWithLinks{u, []prefixRowWithLink{}, []sizeRowWithLink{}}
	for i, p := range u.Prefixes {
		if i >= maxListedSizes {
			linked.Other.Keys += p.Keys
			linked.Other.Bytes += p.Bytes
			continue
		}
		row := prefixRowWithLink{PrefixSize: p}
		if string(p.Prefix) != under && !p.Truncated {
			row.Query = url.Values{"prefix": {string(p.Prefix)}}.Encode()
		}
		linked.Prefixes = append(linked.Prefixes, row)
	}
	for _, large := range u.Largest[:min(len(u.Largest), maxListedSizes)] {
		linked.Largest = append(linked.Largest, sizeRowWithLink{large, linkTo(large.Name)})
	}
	return linked, err
}
