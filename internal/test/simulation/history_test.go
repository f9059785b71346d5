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

// siblings is the kind of a key with causal writes, which only wide worlds have.
const siblings kind = "siblings"

var kinds = []kind{register, counter, set, mutex}

// A key has the history of its calls.
type key struct {
	name string
	kind kind
	// loose says that it is also written below a majority, so that its calls are in no one order.
	loose bool
	// inMap says that its counter or set is a field of a map.
	inMap bool
	// repeated says that requests to its counter are sent again. It is never deleted, which would forget their ids.
	repeated bool

	ops      []*op
	restored []*op          // what an archive has shown of it
	unknown  int            // writes among them whose outcome is
	open     int            // calls that have not ended
	requests int            // ids that its counter was given
	bases    []basis        // for causal writes
	known    []kvstore.Item // what calls at a majority have read or written
	elements []string       // that calls have tried to add
	holder   *lock.Lock     // the latest
	released bool           // by that holder
}

// An op is what one call did to one key, as its caller saw it.
type op struct {
	name       string
	id         int
	key        *key
	node       int // or byClient
	level      kvstore.Consistency
	sloppy     bool
	session    *caller // whose session it is in, or nil
	start, end time.Duration
	err        error
	outcome    kvstore.Outcome

	// saw is what a call that wrote nothing has found.
	saw *sight
	// lagging says that saw reflects the acknowledged writes, but is in no order with other calls.
	lagging bool
	// writes are what the call has tried, of which one at most takes effect: the last, if it succeeds.
	writes  []write
	refused string // the value of a write whose condition has not held
	ttl     time.Duration
	keepTTL bool
	touch   bool
	version vclock.Dot // of the write, if the call tells it
	// added and removed are what a change asks of a counter or set.
	added   amounts
	removed string
	// sum is the count that AddAndGet has given at the first attempt, or zero.
	sum int64

	// echo marks a second effect that a call may have had. It explains a violation, or is excused: see secondEffects.
	echo bool

	// waits says that the call may take any time: it is for many keys, or waits for a lock.
	waits bool
	// callbacks is how long the call's function has run.
	callbacks time.Duration
	owners    []int // known only for a call that was slow
	// incomplete are the nodes that lacked data of the key's partition when the call began.
	incomplete []int
}

const byClient = -1

// A sight is what a call has found. No value is written twice, and the empty one is none.
type sight struct {
	value   string
	expires time.Duration // or zero
	undated bool          // expires is not known
	amounts amounts       // of a counter or set
}

// amounts are the elements of a set, each once, or a count under the empty name.
type amounts map[string]int64

// A write sets a value, or deletes.
type write struct {
	over *sight // what it must find, if that matters
	// mayReplace are the siblings that its author has seen.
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

// effective gives the writes that may have taken effect.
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

// story tells the calls of a key before and during a span of time, and the faults near them.
// Without a key it tells all faults.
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
