//go:build system || invariants

package simulation

import (
	"cmp"
	"flag"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lock"
	"example.com/kvstore/vclock"
)

var storyLines = flag.Int("story", 25, "how many calls of its key are told before a violation")

const never = time.Duration(math.MaxInt64)

// A kind is what a key is used for.
type kind string

const register, counter, set, mutex kind = "register", "counter", "set", "lock"

// siblings is the kind of a key with causal writes. Only worlds extended by widen have such keys.
const siblings kind = "siblings"

var kinds = []kind{register, counter, set, mutex}

// A key is a key under test, with the history of its calls.
type key struct {
	name string
	kind kind
	// loose is set if the key is also written below a majority, so its history need not be linearizable.
	loose bool
	// inMap is set if the key's counter or set is a field of a map.
	inMap bool
	// repeated is set if requests to the counter are resent. Such a counter is never deleted, because it would
	// forget the request IDs.
	repeated bool

	ops      []*op
	restored []*op          // reads of the key from an archive
	unknown  int            // the number of writes of unknown outcome
	open     int            // the number of calls in progress
	requests int            // the number of request IDs sent to the counter
	bases    []basis        // versions that causal writes may replace
	known    []kvstore.Item // what calls at a majority have read or written
	elements []string       // set elements that calls have tried to add
	holder   *lock.Lock     // the most recently acquired lock
	released bool           // whether holder has been released
}

// An op is what one call did to one key, as its caller saw it.
type op struct {
	name       string
	id         int
	key        *key
	node       int // the index of the node called, or byClient
	level      kvstore.Consistency
	sloppy     bool
	session    *caller // the caller whose session contains the call, or nil
	start, end time.Duration
	err        error
	outcome    kvstore.Outcome

	// saw is the state observed by a call that wrote nothing.
	saw *sight
	// lagging is set if saw must reflect acknowledged writes, but need not be linearizable with other calls.
	lagging bool
	// writes lists the call's attempts. At most one takes effect, and it is the last if the call succeeds.
	writes  []write
	refused string // the value of a write whose condition has not held
	ttl     time.Duration
	keepTTL bool
	touch   bool
	version vclock.Dot // the version written, if the call returns it
	// added and removed describe the requested change to a counter or set.
	added   amounts
	removed string
	// sum is the count that the first attempt of AddAndGet returned, or zero.
	sum int64

	// echo marks a copy of an op that models the call taking effect a second time. It is used to explain a
	// violation or to excuse one; see secondEffects.
	echo bool

	// waits exempts the call from the latency check, for example because it covers many keys or waits for a lock.
	waits bool
	// callbacks is the total time spent in the call's Update callback.
	callbacks time.Duration
	owners    []int // known only for a call that was slow
	// incomplete are the nodes that lacked data of the key's partition when the call began.
	incomplete []int
}

const byClient = -1

// A sight is the state of a key as a call observed it. No value is written twice, and an empty value means that the
// key is absent.
type sight struct {
	value   string
	expires time.Duration // zero if the value has no TTL
	undated bool          // expires is not known
	amounts amounts       // the contents of a counter or set
}

// amounts maps each element of a set to 1, or the empty string to a counter's value.
type amounts map[string]int64

// A write sets a value, or deletes the key if the value is empty.
type write struct {
	over *sight // the state that the write must find, or nil for any
	// mayReplace holds the siblings that the writer has seen.
	mayReplace amounts
	value      string
}

func (o *op) acknowledged() bool { return o.outcome == kvstore.Applied }
func (o *op) mayAct() bool       { return o.outcome != kvstore.NotApplied }
func (o *op) majority() bool     { return slices.Contains(majorities, o.level) && !o.sloppy }
func (o *op) before(p *op) bool  { return o.acknowledged() && o.end < p.start }

func (o *op) changes() bool {
	return len(o.writes) > 0 || o.touch || o.added != nil || o.removed != ""
}

// effective returns the writes that may have taken effect.
func (o *op) effective() []write {
	switch {
	case !o.mayAct():
		return nil
	case o.acknowledged() && !o.echo && len(o.writes) > 0:
		return o.writes[len(o.writes)-1:]
	}
	return o.writes
}

func (s *sight) String() string {
	switch {
	case s.amounts != nil:
		return strings.TrimPrefix(fmt.Sprint(s.amounts), "map")
	case s.value == "":
		return "nothing"
	case s.expires != 0:
		return fmt.Sprint(s.value, " until ", s.expires)
	}
	return s.value
}

func (o *op) String() string {
	via := fmt.Sprint("n", o.node)
	if o.node == byClient {
		via = "client"
	}
	text := fmt.Sprintf("%s %s: %s at %v", span(o.start, o.end), via, o.name, o.level)
	if o.sloppy {
		text += ", sloppy"
	}
	if o.session != nil {
		text += fmt.Sprint(" in session ", o.session.session)
	}
	if o.saw != nil {
		text += fmt.Sprint(", finds ", o.saw)
	}
	for _, w := range o.writes {
		text += ", writes " + cmp.Or(w.value, "nothing")
		if w.over != nil {
			text += fmt.Sprint(" over ", w.over)
		}
	}
	if o.added != nil || o.removed != "" {
		text += fmt.Sprint(" ", &sight{value: o.removed, amounts: o.added})
	}
	if o.sum != 0 {
		text += fmt.Sprint(", which makes ", o.sum)
	}
	if o.ttl != 0 {
		text += fmt.Sprint(" for ", o.ttl)
	}
	if o.keepTTL {
		text += " with the same TTL"
	}
	if o.err != nil {
		text += fmt.Sprintf(": %v (%.160v)", o.outcome, o.err)
	}
	return text
}

func span(from, to time.Duration) string {
	if to == never {
		return fmt.Sprintf("%9.4f %9s", from.Seconds(), "")
	}
	return fmt.Sprintf("%9.4f %9.4f", from.Seconds(), to.Seconds())
}

// story formats the calls on k before and during a time span, together with the faults near them. If k is nil, it
// lists all faults.
func (s *sim) story(k *key, from, to time.Duration) string {
	var earlier, during []*op
	for _, o := range cmp.Or(k, &key{}).ops {
		switch idle := o.waits && o.saw == nil && !o.changes() && k.kind != mutex; {
		case idle, o.name == "herd", o.start > to:
		case o.end < from:
			earlier = append(earlier, o)
		default:
			during = append(during, o)
		}
	}
	told := slices.Concat(earlier[max(0, len(earlier)-*storyLines):], during[:min(len(during), *storyLines)])
	var lines []string
	for _, o := range told {
		lines = append(lines, o.String())
	}
	for _, h := range s.harms {
		if k == nil || slices.ContainsFunc(told, func(o *op) bool { return h.overlaps(o.start-2*time.Second, min(o.end, to)) }) {
			lines = append(lines, h.String())
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}
