package admin

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"example.com/kvstore"
	"example.com/kvstore/ring"
)

// A ringLayout is the hash ring as the console draws it. Partitions with the same owners are drawn together,
// because in token order the owners change so often that the picture would look like noise.
type ringLayout struct {
	Epoch      uint64        `json:"epoch"`
	Partitions int           `json:"partitions"`
	Members    []string      `json:"members"`
	Segments   []ringSegment `json:"runs"`
}

// A ringSegment is a group of partitions with the same owners. Owners holds indexes into ringLayout.Members.
type ringSegment struct {
	Owners []int32 `json:"owners"`
	Count  int     `json:"count"`
}

// partitionsInDrawingOrder returns the partitions sorted by their owners.
func partitionsInDrawingOrder(r *ring.Ring) []int {
	order := make([]int, r.Partitions())
	for p := range order {
		order[p] = p
	}
	slices.SortStableFunc(order, func(a, b int) int { return slices.Compare(r.Owners(a), r.Owners(b)) })
	return order
}

func (h *handler) serveRing(w http.ResponseWriter, _ *http.Request) {
	l := ringLayout{Members: []string{}, Segments: []ringSegment{}}
	if r := h.db.Ring(); r != nil {
		l.Epoch = r.Epoch()
		l.Partitions = r.Partitions()
		for _, n := range r.Nodes() {
			l.Members = append(l.Members, n.ID)
		}
		for _, p := range partitionsInDrawingOrder(r) {
			if len(l.Segments) == 0 || !slices.Equal(l.Segments[len(l.Segments)-1].Owners, r.Owners(p)) {
				l.Segments = append(l.Segments, ringSegment{Owners: r.Owners(p)})
			}
			l.Segments[len(l.Segments)-1].Count++
		}
	}
	writeJSON(w, l, nil)
}

// A keyPlacement is a key's partition and owners. It is computed from the key's hash, and reveals nothing about
// stored data.
type keyPlacement struct {
	Token     string   `json:"token"`
	Partition int      `json:"partition"`
	Position  int      `json:"position"` // index of the partition in the console's drawing of the ring
	Owners    []string `json:"owners"`
}

var errNoRing = errors.New("this node has not joined a cluster yet")

func locateKey(r *ring.Ring, key string) (keyPlacement, error) {
	if r == nil {
		return keyPlacement{}, errNoRing
	}
	token := ring.Token(key)
	at := keyPlacement{Token: fmt.Sprintf("%016x", token), Partition: r.Partition(token)}
	owners := r.Owners(at.Partition)
	for _, i := range owners {
		at.Owners = append(at.Owners, r.Nodes()[i].ID)
	}
	for p := range r.Partitions() {
		if order := slices.Compare(r.Owners(p), owners); order < 0 || (order == 0 && p < at.Partition) {
			at.Position++
		}
	}
	return at, nil
}

func (h *handler) serveKeyPlacement(w http.ResponseWriter, r *http.Request) {
	key, err := keyFromURLQuery(r)
	if err != nil {
		writeJSON(w, nil, err)
		return
	}
	at, err := locateKey(h.db.Ring(), key)
	writeJSON(w, keyDetails{Place: at}, err)
}

// parseQuery parses the request's URL query. It rejects a partly malformed query, because the valid part alone
// could name a different key.
func parseQuery(r *http.Request) (url.Values, error) {
	q, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", kvstore.ErrInvalid, err)
	}
	return q, nil
}

// keyFromURLQuery returns the key that is named by the request's "key" and optional "group" parameters.
func keyFromURLQuery(r *http.Request) (string, error) {
	q, err := parseQuery(r)
	if err != nil {
		return "", err
	}
	if q.Has("group") {
		return kvstore.Group(q.Get("group")).Key(q.Get("key")), nil
	}
	return q.Get("key"), nil
}

// urlQueryForKey returns the URL query that names key. It is the inverse of keyFromURLQuery.
func urlQueryForKey(key string) string {
	if group, name, ok := kvstore.SplitKey(key); ok {
		return url.Values{"group": {string(group)}, "key": {name}}.Encode()
	}
	return url.Values{"key": {key}}.Encode()
}
