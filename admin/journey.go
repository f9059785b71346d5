package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"slices"
	"time"
	"unicode/utf8"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/web/itemjson"
	"example.com/kvstore/vclock"
)

// This file has all that the console tells of keys and values. Nothing in it repairs a replica, so
// looking at a stale one does not hide it.

// A journey is a key's place and what its owners hold.
type journey struct {
	Time   int64       `json:"time"`
	Place  place       `json:"place"`
	Copies []ownerCopy `json:"copies"`
}

// An ownerCopy is what one owner holds.
type ownerCopy struct {
	Node  string `json:"node"`
	State string `json:"state"` // as in kvstore.ReplicaState
	Error string `json:"error,omitempty"`
	Item  item   `json:"item"`
	Clock []tick `json:"clock"`
	// BehindSince is the time of the oldest write that another owner holds and this one has not seen.
	BehindSince int64    `json:"behindSince,omitempty"`
	Hints       []string `json:"hints,omitempty"`
	Marks       []string `json:"marks,omitempty"`
}

// A tick is an entry of a vector clock: the latest write of one writer that a copy has seen.
type tick struct {
	Writer string `json:"writer"`
	Time   int64  `json:"time"`
}

// An item is a kvstore.Item with no more than the beginning of its value.
type item struct {
	itemjson.Item[itemjson.Text]
	Size     int    `json:"size"`
	Cut      bool   `json:"cut,omitempty"`
	Query    string `json:"query,omitempty"` // that names its key
	Siblings []item `json:"siblings,omitempty"`
}

const (
	shownBytes  = 1024 // of the value of one key
	listedBytes = 120  // of a value in a list, or of a sibling
	listedKeys  = 25
)

// itemOf shows at most limit bytes of a value. A counter, set or map is shown as its content.
func itemOf(it kvstore.Item, limit int) item {
	out := item{Item: itemjson.Of[itemjson.Text](it), Size: len(it.Value)}
	if !it.Found() {
		return out
	}
	value := it.Value
	if s, ok := itemjson.State(value); ok {
		value, _ = json.Marshal(itemjson.Content[itemjson.Text](s)) // it has numbers and texts only
	}
	if len(value) > limit {
		end := limit
		for end > limit-utf8.UTFMax && !utf8.RuneStart(value[end]) {
			end--
		}
		value = value[:end]
		out.Cut = true
	}
	out.Value = new(itemjson.Text(value))
	for _, sibling := range it.Siblings() {
		sibling.Key = ""
		out.Siblings = append(out.Siblings, itemOf(sibling, listedBytes))
	}
	return out
}

// maxReading is how many requests may read values at a time.
const maxReading = 4

// inTurn calls read when there is room for the values that it reads.
func inTurn[Answer any](h *handler, r *http.Request, read func(*http.Request) (Answer, error)) (none Answer, _ error) {
	select {
	case h.reading <- struct{}{}:
		defer func() { <-h.reading }()
		return read(r)
	case <-r.Context().Done():
		return none, fmt.Errorf("%w: too many pages ask for keys; try again", kvstore.ErrOverloaded)
	}
}

func (h *handler) journey(w http.ResponseWriter, r *http.Request) {
	j, err := inTurn(h, r, h.readJourney)
	answer(w, j, err)
}

func (h *handler) readJourney(r *http.Request) (j journey, err error) {
	key, err := keyIn(r)
	if err != nil {
		return j, err
	}
	if err := callerOf(r).Check("console", access.Read, key); err != nil {
		return j, err
	}
	ctx, cancel := context.WithTimeout(r.Context(), ownerWait)
	defer cancel()
	e, err := h.db.Explain(ctx, key)
	if err != nil {
		return j, err
	}
	j.Time = run.Now().UnixMilli()
	for _, s := range e.Replicas {
		c := ownerCopy{Node: s.Node, State: s.State, Item: itemOf(s.Item, shownBytes), Hints: s.Hints, Marks: s.Marks, BehindSince: behindSince(s, e.Replicas)}
		if s.Err != nil {
			c.Error = plain(s.Err.Error())
		}
		for _, d := range dotsOf(clockOf(s.Version)) {
			c.Clock = append(c.Clock, tick{writerOf(d), vclock.StampTime(d.Stamp).UnixMilli()})
		}
		j.Copies = append(j.Copies, c)
	}
	j.Place, err = placeOf(h.db.Ring(), key)
	return j, err
}

// ownerWait is how long a frozen owner holds up the answers of the others.
const ownerWait = 1500 * time.Millisecond

// behindSince is 0 for an owner that has seen all that the others hold, or has not answered.
func behindSince(s kvstore.ReplicaState, all []kvstore.ReplicaState) (since int64) {
	if s.Err != nil {
		return 0
	}
	seen := clockOf(s.Version)
	for _, other := range all {
		for _, d := range dotsOf(clockOf(other.Version)) {
			written := vclock.StampTime(d.Stamp)
			// An owner may already have dropped a tombstone that another still has.
			purged := s.State == "absent" && !other.Item.Found() && !written.After(s.Horizon)
			if !seen.Contains(d) && !purged && (since == 0 || written.UnixMilli() < since) {
				since = written.UnixMilli()
			}
		}
	}
	return since
}

func clockOf(v kvstore.Version) (clock vclock.Version) {
	_ = clock.UnmarshalText([]byte(v.String())) // that is the text of a clock
	return clock
}

// dotsOf gives the writes that a clock names, the newest first.
func dotsOf(v vclock.Version) []vclock.Dot {
	dots := slices.DeleteFunc(append([]vclock.Dot{v.Past.Floor, v.Own}, v.Past.V...), vclock.Dot.IsZero)
	slices.SortFunc(dots, func(a, b vclock.Dot) int { return cmp.Compare(b.Stamp, a.Stamp) })
	return dots
}

// writerOf names who made a write. Nodes draw such a number when they start.
func writerOf(d vclock.Dot) string {
	switch d.Actor {
	case vclock.StrongActor:
		return "agreed"
	case math.MaxUint64:
		return "all"
	}
	return fmt.Sprintf("%04x", uint16(d.Actor>>32)^uint16(d.Actor>>1)) // the lowest bit tells the write's level
}

// A listing is one page of keys. Next is the query for the page after it.
type listing struct {
	Items []item `json:"items"`
	Next  string `json:"next,omitempty"`
	// Partial says that the grant of the caller may hide keys.
	Partial bool `json:"partial,omitempty"`
}

func (h *handler) browse(w http.ResponseWriter, r *http.Request) {
	l, err := inTurn(h, r, h.readListing)
	answer(w, l, err)
}

// readListing lists the keys of ?group=, or all, from behind ?after=. It asks one owner of each.
func (h *handler) readListing(r *http.Request) (listing, error) {
	l := listing{Items: []item{}}
	q, err := queryOf(r)
	if err != nil {
		return l, err
	}
	opts := []kvstore.ScanOption{kvstore.One, kvstore.Cursor(q.Get("after"))}
	caller := callerOf(r)
	prefix := ""
	if q.Has("group") {
		opts = append(opts, kvstore.Group(q.Get("group")))
		prefix = group.Prefix(q.Get("group"))
	}
	if err := caller.Check("console", access.List, prefix); err != nil {
		return l, err
	}
	l.Partial = !caller.May(access.Follow, prefix)
	for it, err := range h.db.Scan(r.Context(), opts...) {
		if err != nil {
			return l, caller.Conceal(err)
		}
		if !caller.Sees(it.Key) {
			continue
		}
		if len(l.Items) == listedKeys {
			l.Next = q.Encode()
			break
		}
		listed := itemOf(it, listedBytes)
		listed.Query = queryFor(it.Key)
		listed.Siblings = nil
		l.Items = append(l.Items, listed)
		q.Set("after", it.Key)
	}
	return l, nil
}
