package paxos

import (
	"slices"
	"strings"

	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file has the calls of the search: what each decides, and what it must seem to have done.

type kind uint8

const (
	get          kind = iota
	update            // adds the call's letter to the value
	sharedUpdate      // adds "+" and the letter, as two calls that share each ballot
	swap              // puts the letter if the key has its first version
	create            // or if it has no value
	remove
	plainPut
	plainDelete
	causalPut
	causalDelete
)

// firstDot is that of the value "0", with which the key begins in most scenes.
var firstDot = vclock.Dot{Stamp: ballotOf(0) - 1, Actor: 1}

func letter(c int) string { return "abc"[c : c+1] }

func (s *search) valueOf(c int, d vclock.Dot) vclock.Sibling {
	if k := s.calls[c].kind; k == remove || k == plainDelete || k == causalDelete {
		return vclock.Sibling{Dot: d, Tombstone: true}
	}
	return vclock.Sibling{Dot: d, Value: []byte(letter(c))}
}

// A choice is what package coord decides.
type choice struct {
	write  *Value
	seal   bool // even if what was found is chosen
	result string
	// unknown ends the call without an answer.
	unknown bool
}

const refused, anew = "refused by ", "anew"

func (s *search) decide(w *world, c int, f *Found) choice {
	k := &w.calls[c]
	text, own := textOf(f.Set), s.records[k.own].Dot
	write := choice{write: &Value{Sibling: s.valueOf(c, vclock.Dot{})}}
	switch kind := s.calls[c].kind; {
	case kind == get:
		return choice{result: text}
	case kind == update:
		write.write.Value = []byte(strings.ReplaceAll(text, ",", "+") + letter(c))
	case kind == swap && (text == "" || VersionOf(f.Set).Max() != firstDot), kind == create && text != "":
		return choice{result: refused + text}
	case kind >= causalPut && f.Floor.Less(own) && f.MayHaveReplaced(own):
		return choice{unknown: true}
	case kind >= causalPut && f.Floor.Less(own):
		f.Replace(f.Including(s.sets[k.own], VersionOf(s.first)))
		return choice{seal: true}
	case kind >= causalPut && f.BuiltOn(own):
		return choice{}
	case kind >= causalPut:
		return choice{result: anew}
	case kind >= plainPut:
		switch s.stepOfPlain(w, c, f) {
		case WriteSpread:
			return choice{}
		case WriteGiveUp:
			return choice{unknown: true}
		case WriteRemake:
			return choice{result: anew}
		}
	}
	return write
}

// stepOfPlain runs the plain write's decision. The ballot that has found f stands for its inquiry, and the
// owners that have promised it for those that answer its tracing. A write that is to be sent again has had
// that chance in the phase before, so it goes on under the ballot.
func (s *search) stepOfPlain(w *world, c int, f *Found) WriteStep {
	own := s.records[w.calls[c].own].Dot
	facts := WriteFacts{State: Inquiring, Covered: f.Contains(own), Use: w.use(c), MetBallot: true, Remakes: MaxRemakes}
	if facts.Covered {
		facts.Fate = f.FateOfPlain(own)
	}
	if s.remakes && w.calls[c].tries == 1 {
		facts.Remakes = 0
	}
	step := facts.Next()
	if step == WriteTrace {
		facts.State, facts.Verdict = Tracing, replica.Restamp
		step = facts.Next()
	}
	return step
}

// apply is a call on one copy of the key.
func (s *search) apply(c int, text string) (next, result string) {
	switch kind := s.calls[c].kind; {
	case kind == get:
		return text, text
	case kind == update:
		return strings.ReplaceAll(text, ",", "+") + letter(c), ""
	case kind == sharedUpdate:
		return text + "+" + letter(c), ""
	case kind == swap && text != "0", kind == create && text != "":
		return text, refused + text
	case kind >= causalPut:
		values := strings.Split(text+","+string(s.valueOf(c, vclock.Dot{}).Value), ",")
		slices.Sort(values)
		return strings.Join(slices.DeleteFunc(values, func(v string) bool { return v == "0" || v == "" }), ","), ""
	}
	return string(s.valueOf(c, vclock.Dot{}).Value), ""
}

// A past is what callers know, and what a read would find that began now.
type past struct {
	calls [mostCalls]struct {
		begun, answered bool
		after           uint8
		result          uint16
	}
	last uint16 // a record
}

// linearizable reports whether the calls that are not done can follow each other, from a key that
// holds text to what is found last.
func (s *search) linearizable(p *past, done uint8, text string) bool {
	complete := true
	for c, k := range p.calls[:len(s.calls)] {
		if done>>c&1 == 1 || !k.begun {
			continue
		}
		complete = complete && !k.answered
		next, result := s.apply(c, text)
		if k.after&^done == 0 && (!k.answered || s.alike(result, s.texts.values[k.result])) && s.linearizable(p, done|1<<c, next) {
			return true
		}
	}
	return complete && s.alike(text, textOf(s.sets[p.last]))
}

// alike compares what a key should hold with what was found. Until a causal put has ended, a seal of the
// value that it replaces may stand beside it, where an update finds both.
func (s *search) alike(want, found string) bool {
	return want == found || s.calls[0].kind == causalPut && ("0,"+want == found || "0+"+want == found)
}
