//go:build system || invariants

package advicetest

import (
	"regexp"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/bridge"
)

// A message is a text that the operator has read.
type message struct {
	speaker int // the machine that reported the text, or aCall
	text    string
}

// aCall is the speaker of a returned error. The caller already knows which machine it asked.
const aCall = -1

// hear polls the nodes until each substring has appeared in a message.
func (w *world) hear(parts ...string) {
	w.T.Helper()
	w.await(strings.Join(parts, " | "), func() bool {
		w.listen()
		return !slices.ContainsFunc(parts, func(part string) bool { return w.said(part) == "" })
	})
}

var relayedAdvice = regexp.MustCompile(`^\S+ reports: `)

// conditionsOutsideAdvice name a remedy, but are not part of Status.Advice.
var conditionsOutsideAdvice = []string{"flapping", "zones", "calls-slow", "members-differ", "disk-errors", "files-deleted"}

// listen records the advice in the status of each running node.
func (w *world) listen() {
	for _, n := range w.Running() {
		s := w.status(n)
		// What another member reports about itself is recorded as that member's message.
		own := slices.DeleteFunc(strings.Split(s.Advice, ". Also, "), relayedAdvice.MatchString)
		w.noteFrom(n.Index, strings.Join(own, ". Also, "))
		for _, p := range s.Problems {
			if slices.Contains(conditionsOutsideAdvice, p.Condition) && !relayedAdvice.MatchString(p.Advice) {
				w.noteFrom(n.Index, p.Advice)
			}
		}
		if s.Change != nil {
			w.noteFrom(n.Index, s.Change.Waiting)
		}
		for _, l := range s.Limits {
			w.noteFrom(n.Index, l.Advice)
		}
	}
}

// readLog records the errors that the nodes have logged recently.
func (w *world) readLog() {
	for _, n := range w.Running() {
		for _, record := range bridge.MemberOf(n.DB()).RecentLog() {
			for attr := range record.Attrs {
				if attr.Key == "err" {
					w.noteFrom(n.Index, attr.Value.String())
				}
			}
		}
	}
}

func (w *world) noteFrom(speaker int, text string) {
	if m := (message{speaker, text}); text != "" {
		w.heard = append(slices.DeleteFunc(w.heard, func(earlier message) bool { return earlier == m }), m)
	}
}

// note records a message that a call returned.
func (w *world) note(text string) { w.noteFrom(aCall, text) }

// fails notes the error of a call that must not succeed.
func (w *world) fails(err error) {
	w.T.Helper()
	w.Error(err)
	w.note(err.Error())
}

// said returns the latest message that contains the substring, or "".
func (w *world) said(part string) string {
	for _, m := range slices.Backward(w.heard) {
		if strings.Contains(m.text, part) {
			return m.text
		}
	}
	return ""
}

// obey finds the latest message with the substring, and runs the first command that the message suggests.
func (w *world) obey(part string) {
	w.T.Helper()
	w.tookNames = true
	w.True(w.follow(w.Running()[0], w.said(part), 0), "the message names no command")
}

// speaker returns the machine that reported a message with the substring. Exactly one machine must have done so.
func (w *world) speaker(part string) int {
	w.T.Helper()
	w.tookNames = true
	var all []int
	for _, m := range w.heard {
		if strings.Contains(m.text, part) && m.speaker != aCall && !slices.Contains(all, m.speaker) {
			all = append(all, m.speaker)
		}
	}
	w.Len(all, 1, "one machine must say %q", part)
	return all[0]
}

// named finds the latest message that matches words, and returns the machines that it lists, by ID or address, at
// the %s.
func (w *world) named(words string) []int {
	w.T.Helper()
	w.tookNames = true
	found := namesIn(w.heard, words)
	w.NotEmpty(found, "no message has %q:\n%s", words, w.transcript())
	return found
}

// namedBy is like named, but uses only one machine's messages, after all nodes have had time to start. It is for
// cases in which nodes blame each other.
func (w *world) namedBy(speaker int, words string) (found []int) {
	w.T.Helper()
	w.tookNames = true
	time.Sleep(5 * time.Second)
	w.await(words, func() bool {
		w.listen()
		found = namesIn(slices.DeleteFunc(slices.Clone(w.heard), func(m message) bool { return m.speaker != speaker }), words)
		return found != nil
	})
	return found
}

// culprit is like named, but requires exactly one machine.
func (w *world) culprit(words string) int {
	w.T.Helper()
	found := w.named(words)
	w.Len(found, 1, "%q must name one machine", words)
	return found[0]
}

func namesIn(messages []message, words string) (machines []int) {
	const list = `((?:n\d(?::1)?(?:, ?| and )?)+)`
	pattern := regexp.MustCompile(strings.Replace(regexp.QuoteMeta(words), "%s", list, 1))
	for _, m := range slices.Backward(messages) {
		if found := pattern.FindStringSubmatch(m.text); found != nil {
			for _, id := range nodeID.FindAllString(found[1], -1) {
				machines = append(machines, int(id[1]-'0'))
			}
			return machines
		}
	}
	return nil
}

// pointsAtMachine reports whether a piece of advice that contains one of the substrings names a machine or says
// "this node".
func (w *world) pointsAtMachine(parts []string) bool {
	for _, m := range w.heard {
		for finding := range strings.SplitSeq(m.text, ". Also, ") {
			hasPart := slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(finding, part) })
			ofItself := m.speaker != aCall && strings.Contains(finding, "this node")
			if hasPart && (ofItself || nodeID.MatchString(finding)) {
				return true
			}
		}
	}
	return false
}

// wordBefore returns the word, such as a file name, that precedes the given words in a message.
func (w *world) wordBefore(words string) string {
	before, _, _ := strings.Cut(w.said(words), " "+words)
	return before[strings.LastIndex(before, " ")+1:]
}

// timeAfter parses the time that follows the given words in a message.
func (w *world) timeAfter(words string) time.Time {
	found := regexp.MustCompile(regexp.QuoteMeta(words) + ` (\S+Z)`).FindStringSubmatch(w.said(words))
	w.NotNil(found, "no time follows %q", words)
	at, err := time.Parse(time.RFC3339, found[1])
	w.NoError(err)
	return at
}

func (w *world) transcript() (all string) {
	for _, m := range w.heard {
		speaker := "a call"
		if m.speaker != aCall {
			speaker = w.Node(m.speaker).ID()
		}
		all += speaker + ": " + m.text + "\n"
	}
	return all
}
