//go:build system || invariants

package defaults

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// A plant is a history that is written by hand. Its times are in tenths of a second.
type plant struct{ history }

const tick = 100 * time.Millisecond

// add appends an answered op of a row.
func (p *plant) add(name string, start, end time.Duration, args arguments, answer string) *op {
	r := named(name)
	o := &op{id: len(p.ops) + 1, row: r, class: r.class, rule: r.rule, arguments: args}
	o.start, o.end, o.outcome, o.answer = start*tick, end*tick, answered, answer
	p.ops = append(p.ops, o)
	return o
}

func (p *plant) put(start, end time.Duration, text string) *op {
	return p.add("DB.Put", start, end, arguments{text: text}, done)
}

// read appends a read that has seen a plain value, or for "" none.
func (p *plant) read(name string, start, end time.Duration, text string) *op {
	o := p.add(name, start, end, arguments{}, done)
	o.saw.content = &content{}
	if text != "" {
		o.saw.content = &content{kind: plain, text: text}
	}
	return o
}

func (p *plant) get(start, end time.Duration, text string) *op {
	return p.read("DB.Get", start, end, text)
}

func (p *plant) command(name string, start, end time.Duration, line, reply string) *op {
	return p.add(name, start, end, arguments{commands: [][]string{strings.Fields(line)}}, reply)
}

// swap appends a put on condition of the version that an op has shown.
func (p *plant) swap(start, end time.Duration, basis *op, answer string) *op {
	return p.add("DB.Put IfUnchanged", start, end, arguments{text: "9", basis: p.markOf(basis), ifChanged: refuse}, answer)
}

// replace appends a causal put with the version that an op has shown.
func (p *plant) replace(start, end time.Duration, text string, basis *op) *op {
	return p.add("DB.Put Replaces", start, end, arguments{text: text, basis: p.markOf(basis)}, done)
}

// getSiblings appends a Get that has seen exactly the given values.
func (p *plant) getSiblings(start, end time.Duration, texts ...string) *op {
	o := p.get(start, end, texts[0])
	o.saw.siblings = &texts
	return o
}

// replaceTwice appends a put of 1, and two causal puts that replace it: 2 from time 4 to 8, and 3 from 10 to 14.
func (p *plant) replaceTwice() (first, second *op) {
	basis := p.put(1, 2, "1")
	return p.replace(4, 8, "2", basis), p.replace(10, 14, "3", basis)
}

// putTwice appends two puts of 1 that end by time 3. It returns the first, whose version may or may not cover the second.
func (p *plant) putTwice() *op {
	first := p.put(0, 1, "1")
	p.put(2, 3, "1")
	return first
}

// Each of these histories is right if its function is given true, and differs in one result if it is given false.
var plants = map[string]func(p *plant, right bool){
	"the version of a causal put covers no unseen sibling": func(p *plant, right bool) {
		_, second := p.replaceTwice()
		second.version = kvstore.NewVersion(3)
		p.replace(15, 16, "4", second)
		p.getSiblings(17, 18, choose(right, []string{"2", "4"}, []string{"4"})...)
	},
	"a condition on the version of a causal put fails beside an unseen sibling": func(p *plant, right bool) {
		_, second := p.replaceTwice()
		second.version = kvstore.NewVersion(3)
		p.swap(15, 16, second, choose(right, refused, done))
	},
	"a read sees an acknowledged write": func(p *plant, right bool) {
		p.put(1, 2, "1")
		p.get(3, 4, choose(right, "1", ""))
	},
	"reads do not go back, even while the outcome is unknown": func(p *plant, right bool) {
		p.put(1, 2, "1")
		p.put(3, 4, "2").outcome = unknown
		p.get(5, 6, "1")
		p.get(7, 8, "2")
		p.get(9, 10, choose(right, "2", "1"))
	},
	"a write that was not applied is never seen": func(p *plant, right bool) {
		p.put(1, 2, "1").outcome = notApplied
		p.get(3, 4, choose(right, "", "1"))
	},
	"a write of unknown outcome takes effect once": func(p *plant, right bool) {
		p.command("INCR key", 1, 2, "INCR k", "").outcome = unknown
		p.command("INCR key", 3, 4, "INCR k", choose(right, ":2", ":3"))
	},
	"a Strong read settles a strong write after a second": func(p *plant, right bool) {
		p.add("DB.Put Strong", 1, 2, arguments{text: "1"}, "").outcome = unknown
		p.read("DB.Get Strong", choose[time.Duration](right, 11, 12), 13, "")
		p.get(14, 15, "1")
	},
	"a SET takes effect once": func(p *plant, right bool) {
		p.command("SET key text", 1, 9, "SET k 10", okReply)
		p.command("INCR key", 2, 3, "INCR k", ":11")
		p.command("INCR key", 4, 5, "INCR k", choose(right, ":12", ":11"))
	},
	"a condition notices a write that has come and gone": func(p *plant, right bool) {
		basis := p.get(1, 2, "")
		p.put(3, 4, "1")
		p.add("DB.Delete", 5, 6, arguments{}, done)
		p.swap(7, 8, basis, choose(right, refused, done))
	},
	"a new value has a new version": func(p *plant, right bool) {
		p.get(1, 2, "").version = kvstore.NewVersion(1)
		p.put(3, 4, "1")
		p.get(5, 6, "1").version = kvstore.NewVersion(choose[uint64](right, 2, 1))
	},
	"a causal put has replaced its value when it ends": func(p *plant, right bool) {
		basis := p.put(1, 2, "1")
		p.add("DB.Put Replaces", 3, 6, arguments{text: "2", basis: p.markOf(basis)}, done)
		p.get(choose[time.Duration](right, 5, 7), 8, "2").saw.siblings = &[]string{"1", "2"}
	},
	"a read misses a sibling only if it began before that was acknowledged": func(p *plant, right bool) {
		p.replaceTwice()
		p.getSiblings(choose[time.Duration](right, 7, 9), 15, "3")
	},
	"a read misses no sibling that an earlier read returned": func(p *plant, right bool) {
		p.replaceTwice()
		p.getSiblings(5, 6, choose(right, "1", "2"))
		p.getSiblings(7, 15, "3")
	},
	"a Strong read misses no earlier sibling": func(p *plant, right bool) {
		p.replaceTwice()
		p.read(choose(right, "DB.Get", "DB.Get Strong"), 3, 15, "3").saw.siblings = &[]string{"3"}
	},
	"a read sees no sibling before its put began": func(p *plant, right bool) {
		p.replaceTwice()
		p.getSiblings(3, choose[time.Duration](right, 11, 9), "3")
	},
	"a sibling that a read has missed is not lost": func(p *plant, right bool) {
		p.replaceTwice()
		p.getSiblings(3, 15, "3")
		p.getSiblings(16, 17, choose(right, []string{"2", "3"}, []string{"3"})...)
	},
	"only overlapping reads see one sibling each": func(p *plant, right bool) {
		p.replaceTwice()
		p.getSiblings(3, 11, "3")
		p.getSiblings(choose[time.Duration](right, 10, 12), 13, "2")
	},
	"a read that misses a causal put sees the value that only this put replaces": func(p *plant, right bool) {
		_, second := p.replaceTwice()
		second.basis = origin
		p.getSiblings(3, 15, choose(right, []string{"1", "3"}, []string{"3"})...)
	},
	"a read that misses a causal put finds nothing only after a delete": func(p *plant, right bool) {
		basis := p.put(1, 2, "1")
		p.replace(4, 5, "2", basis)
		p.add("DB.Delete Replaces", 6, 7, arguments{basis: choose(right, p.markOf(basis), origin)}, done)
		p.get(3, 8, "")
	},
	"a condition notices the sibling that its read has missed": func(p *plant, right bool) {
		p.replaceTwice()
		p.swap(16, 17, p.getSiblings(3, 15, "3"), choose(right, refused, done))
	},
	"a sibling that a read has seen early is not lost": func(p *plant, right bool) {
		_, second := p.replaceTwice()
		second.outcome = unknown
		p.getSiblings(3, 15, "3")
		p.getSiblings(16, 17, choose(right, []string{"2", "3"}, []string{"2"})...)
	},
	"a value that a read has seen replaced early does not return": func(p *plant, right bool) {
		basis := p.putTwice()
		p.replace(5, 8, "2", basis).basis = origin
		p.replace(10, 14, "3", basis)
		p.getSiblings(4, 15, "3")
		p.getSiblings(16, 17, choose(right, []string{"2", "3"}, []string{"1", "2", "3"})...)
	},
	"a value that a read has seen deleted early does not return": func(p *plant, right bool) {
		basis := p.putTwice()
		p.replace(5, 8, "2", basis).basis = origin
		p.add("DB.Delete Replaces", 10, 14, arguments{basis: p.markOf(basis)}, done)
		p.get(4, 15, "")
		p.getSiblings(16, 17, choose(right, []string{"2"}, []string{"1", "2"})...)
	},
	"a possibly covered value stays only if the early read has returned it": func(p *plant, right bool) {
		basis := p.putTwice()
		p.replace(5, 8, "2", basis)
		p.replace(10, 14, "3", basis)
		p.getSiblings(4, 15, choose(right, []string{"1", "3"}, []string{"3"})...)
		p.getSiblings(16, 17, "1", "2", "3")
	},
	"a causal put keeps the sibling that its read has missed": func(p *plant, right bool) {
		p.replaceTwice()
		p.replace(16, 17, "4", p.getSiblings(3, 15, "3"))
		p.getSiblings(18, 19, choose(right, []string{"2", "4"}, []string{"4"})...)
	},
	"a version does not cover the sibling that its read has missed": func(p *plant, right bool) {
		first, second := p.replaceTwice()
		choose(right, second, first).version = kvstore.NewVersion(1)
		p.getSiblings(3, 15, "3").version = kvstore.NewVersion(1)
		p.getSiblings(3, 15, "3").version = kvstore.NewVersion(1)
	},
	"a plain put beside a causal one takes effect in the end": func(p *plant, right bool) {
		p.put(1, 2, "1")
		p.put(3, 8, "2")
		p.add("DB.Put Replaces", 3, 4, arguments{text: "3", basis: origin}, done)
		p.get(5, 6, "3").saw.siblings = &[]string{"2", "3"}
		p.get(9, 10, choose(right, "2", "1"))
	},
	"a condition outlasts a causal delete only if its version was read meanwhile": func(p *plant, right bool) {
		basis := p.put(1, 2, "1")
		p.add("DB.Delete Replaces", 3, 6, arguments{basis: p.markOf(basis)}, done)
		p.swap(7, 8, choose(right, p.get(4, 5, "1"), basis), done)
	},
	"a watch misses a value only if its expiry has come": func(p *plant, right bool) {
		p.put(1, 2, "1").ttl = 5 * tick
		p.add("DB.Touch", 3, 4, arguments{ttl: time.Hour}, done)
		p.read("DB.Watch Key", 3, choose[time.Duration](right, 8, 5), "")
	},
	"a condition holds through a Touch": func(p *plant, right bool) {
		basis := p.put(1, 2, "1")
		p.add("DB.Touch", 3, 4, arguments{ttl: time.Hour}, done)
		p.swap(5, 6, basis, choose(right, done, refused))
	},
	"a value lasts until its expiry": func(p *plant, right bool) {
		p.put(1, 2, "1").ttl = 10 * tick
		p.get(9, 10, choose(right, "1", ""))
	},
	"a value does not outlast its expiry": func(p *plant, right bool) {
		p.put(1, 2, "1").ttl = 10 * tick
		p.get(13, 14, choose(right, "", "1"))
	},
	"a causal delete keeps what its author has not seen": func(p *plant, right bool) {
		basis := p.put(1, 2, "1")
		p.put(3, 4, "2")
		p.add("DB.Delete Replaces", 5, 6, arguments{basis: p.markOf(basis)}, done)
		p.get(7, 8, choose(right, "2", ""))
	},
	"an expired value fails conditions until a causal delete has seen it": func(p *plant, right bool) {
		before := p.put(1, 2, "1")
		expiring := p.put(3, 4, "2")
		expiring.ttl = tick
		p.add("DB.Delete Replaces", 7, 8, arguments{basis: p.markOf(choose(right, before, expiring))}, done)
		p.swap(11, 12, p.get(9, 10, ""), refused)
	},
	"the version of a read covers an expired sibling": func(p *plant, right bool) {
		before := p.put(1, 2, "1")
		p.add("DB.Put Replaces", 3, 4, arguments{text: "2", basis: origin, ttl: tick}, done)
		after := p.get(7, 8, "1")
		p.add("DB.Delete Replaces", 9, 10, arguments{basis: p.markOf(choose(right, before, after))}, done)
		p.swap(13, 14, p.get(11, 12, ""), refused)
	},
	"an expired value fails no condition on a live one": func(p *plant, right bool) {
		p.put(1, 2, "1").ttl = tick
		p.add("DB.Put Replaces", 5, 6, arguments{text: "2", basis: origin}, done)
		p.swap(9, 10, p.get(7, 8, "2"), choose(right, done, refused))
	},
	"overlapping puts come back only among faults": func(p *plant, right bool) {
		p.disturbed = right
		p.put(1, 9, "1")
		p.put(1, 9, "2")
		p.get(2, 3, "1")
		p.get(4, 5, "2")
		p.get(6, 7, "1")
	},
	"each of several puts may come back, but only once": func(p *plant, right bool) {
		p.disturbed = true
		for _, text := range []string{"1", "2", "3"} {
			p.put(1, 20, text)
		}
		for i, text := range []string{"1", "2", "3", "1", "2", "3", choose(right, "3", "1")} {
			start := time.Duration(2 + 2*i)
			p.get(start, start+1, text)
		}
	},
	"a put comes back only over another put": func(p *plant, right bool) {
		p.disturbed = true
		p.put(1, 9, "1")
		p.put(1, 2, "2")
		p.add("DB.Update", 3, 4, arguments{delta: 10}, "11")
		p.get(6, 7, choose(right, "11", "1"))
	},
	"a mirror hides a value that was renewed, and a Get does not": func(p *plant, right bool) {
		p.put(1, 2, "1").ttl = 5 * tick
		p.add("DB.Touch", 3, 4, arguments{ttl: time.Hour}, done)
		p.read(choose(right, "typed.NewMirror Mirror.Get", "DB.Get"), 3, 8, "")
		p.get(9, 10, "1")
	},
	"a scan shows a loser only while that is racing": func(p *plant, right bool) {
		p.add("DB.Put Strong", 1, 4, arguments{text: "1"}, "").outcome = notApplied
		p.read("DB.Scan Group", choose[time.Duration](right, 3, 5), 6, "1")
	},
}

func choose[T any](first bool, a, b T) T {
	if first {
		return a
	}
	return b
}

func TestJudgeTellsRightFromWrong(t *testing.T) {
	for name, write := range plants {
		t.Run(name, func(t *testing.T) {
			var right, wrong plant
			write(&right, true)
			write(&wrong, false)
			require.Empty(t, right.verdict())
			require.NotEmpty(t, wrong.verdict())
		})
	}
}

// The put of 2 shows beside two causal puts, and then replaces them. The order that first comes to hand has it before them,
// and fails only at the Get of 2. Until then four other puts race, for each of which the excuses allow three more ops.
func TestJudgeFindsOneExcuseAmongManyRacingWrites(t *testing.T) {
	p := plant{history{disturbed: true}}
	first := p.put(1, 2, "1")
	p.get(3, 11, "6").saw.siblings = &[]string{"2", "3", "6"}
	p.put(4, 17, "2").version = kvstore.NewVersion(2)
	p.replace(5, 8, "3", first)
	p.put(7, 24, "4")
	p.replace(9, 13, "6", first)
	p.put(12, 19, "7")
	p.put(14, 23, "9")
	alone := p.get(15, 21, "2")
	alone.version, alone.saw.siblings = kvstore.NewVersion(2), &[]string{"2"}
	p.put(18, 25, "11")
	p.replace(22, 26, "12", alone)
	p.get(27, 28, "12").saw.siblings = &[]string{"11", "12"}
	require.Empty(t, p.verdict())
}

// A crash leaves all commands of a pipeline open. Each of their orders makes another value, and the right one has none of them.
func TestJudgePassesOverManyWritesThatWereLost(t *testing.T) {
	var p plant
	p.put(1, 2, "1")
	for _, suffix := range strings.Split("abcdefghij", "") {
		p.command("APPEND key suffix", 3, 4, "APPEND k "+suffix, "").outcome = unknown
	}
	p.get(5, 6, "1")
	require.Empty(t, p.verdict())
}
