package paxos

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/vclock"
)

// This file judges the states of the search by one copy of the key, on which the calls follow each other.

// A past is what callers know, and what a read would find that began now.
type past struct {
	calls [mostCalls]struct {
		begun, answered bool
		after           uint8
		result          uint16
	}
	last    uint16 // a record
	expired bool
	// watermark says that the ballot which finds the last record is told that the first value has expired.
	watermark bool
}

// A register is that one copy.
type register struct {
	text    string
	expires bool
}

// judge looks at what a ballot would find now, at each majority, and by the slowest clock.
func (s *search) judge(w *world) {
	p := past{expired: w.expired}
	for c := range w.calls {
		k := &w.calls[c]
		p.calls[c].begun, p.calls[c].after = k.phase != idle, k.after
		if k.phase == answered {
			p.calls[c].answered, p.calls[c].result = true, k.result
			s.ends[c] = true
		}
	}
	for owners := w.members(); owners > 0; owners = (owners - 1) & w.members() {
		if !w.isMajority(owners) {
			continue
		}
		p.last = s.joinOf(w, owners)
		p.watermark = false
		for i := range w.owners {
			p.watermark = p.watermark || (owners>>i&1 == 1 && w.owners[i].watermark)
		}
		ok, known := s.judged[p]
		if !known {
			ok = s.linearizable(p, 0, register{textOf(s.first, now), expires(s.first)})
			s.judged[p] = ok
		}
		if !ok {
			s.violation = s.tell(w, fmt.Sprintf("owners %05b hold %q", owners, textOf(s.sets[p.last], now)))
			return
		}
	}
}

// linearizable reports whether the calls that are not done can follow each other, from r to what is found last.
// Expiry has one place in that order, however the clocks differ.
func (s *search) linearizable(p past, done uint8, r register) bool {
	if r.expires && p.expired && s.linearizable(p, done, register{}) {
		return true
	}
	complete := true
	for c, k := range p.calls[:len(s.calls)] {
		if done>>c&1 == 1 || !k.begun {
			continue
		}
		complete = complete && !k.answered
		next, result := s.apply(&p, c, r)
		mayBeNext := k.after&^done == 0 && (!k.answered || s.alike(result, s.texts.values[k.result]))
		if mayBeNext && s.linearizable(p, done|1<<c, next) {
			return true
		}
	}
	return complete && s.alike(r.text, textOf(s.sets[p.last], p.slowestTime()))
}

// apply is a call on the register.
func (s *search) apply(p *past, c int, r register) (next register, result string) {
	value := string(s.valueOf(c, vclock.Dot{}).Value)
	switch kind := s.calls[c].kind; {
	case kind.isRead():
		return r, r.text
	case kind == update:
		return register{text: strings.ReplaceAll(r.text, ",", "+") + letter(c)}, ""
	case kind == increment:
		r.text = strconv.Itoa(numberOf(r.text) + int(mutationOf(c).Delta))
		return r, r.text
	case kind == swap && r.text != "0",
		kind == retry && refused+r.text != s.texts.values[p.calls[0].result],
		kind == create && r.text != "":
		return r, refused + r.text
	case kind.isCausal():
		values := strings.Split(r.text+","+value, ",")
		slices.Sort(values)
		value = strings.Join(slices.DeleteFunc(values, func(v string) bool { return v == "0" || v == "" }), ",")
	}
	return register{text: value}, ""
}

// alike compares what a key should hold with what was found. Until a causal put has ended, a seal of the
// value that it replaces may stand beside it, where an update finds both.
func (s *search) alike(want, found string) bool {
	return want == found || s.calls[0].kind == causalPut && ("0,"+want == found || "0+"+want == found)
}

// slowestTime is the earliest time by which a ballot may judge the last record.
func (p past) slowestTime() time.Time {
	if p.watermark {
		return deadline
	}
	return now
}
