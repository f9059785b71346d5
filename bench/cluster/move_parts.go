package main

import (
	"maps"
	"slices"
	"time"
)

// openCallers is how many times -callers share a fixed rate, so that one seldom waits for its last call.
const openCallers = 4

func (m *moves) fresh(t *trial) {
	t.ask(t.nodes, order{Do: "fill"})
	t.lap(t.nodes, 2*m.warm) // a move yields for two seconds after a write
	m.rate(t, "right after loading")
}

func (m *moves) atRest(t *trial) { m.rate(t, "at rest") }

// rate has a node join an idle cluster, and then copies the tables that it got.
func (m *moves) rate(t *trial, state string) {
	note := m.figures.of("join, %d keys of %d B, %s", t.keys, t.valueBytes, state)
	before := t.ask(t.nodes, order{Do: "mark"})
	joiner, whole := t.join(m.profiles)
	after := t.ask(t.nodes[:3], order{Do: "lap"})
	if t.kill() != nil {
		return
	}
	bytes, copied, err := copyTables(t.nodes[3].config.Dir, t.dir)
	t.err = err
	mb := float64(bytes) / 1e6
	note("tables, MB", mb)
	note("move, MB/s", mb/joiner.Pulled.Seconds())
	note("copy, MB/s", mb/copied.Seconds())
	note("move / copy", copied.Seconds()/joiner.Pulled.Seconds())
	note("move, s", joiner.Pulled.Seconds())
	note("from the joiner's start to the commit, s", whole.Seconds())
	var cpu, sent, grown float64
	for i := range after {
		cpu += (after[i].CPU - before[i].CPU).Seconds()
		sent += float64(after[i].Sent - before[i].Sent)
		grown = max(grown, float64(after[i].Peak-before[i].Resident))
	}
	note("three peers: CPU, s", cpu)
	note("three peers: sent, MB", sent/1e6)
	note("one peer: most added memory, MB", grown/1e6)
	note("joiner: CPU, s", joiner.CPU.Seconds())
	note("joiner: most memory, MB", float64(joiner.Peak)/1e6)
}

// saturate finds what half load is.
func (m *moves) saturate(t *trial) {
	const heading, name = "saturation: puts and gets at Quorum, synced", "calls/s"
	note := m.figures.of(heading)
	t.ask(t.nodes, order{Do: "start", Callers: m.callers})
	t.lap(t.nodes, m.warm)
	for range 3 {
		began := time.Now()
		calls := t.lap(t.nodes, m.time).Tally.Count()
		note(name, float64(calls)/time.Since(began).Seconds())
	}
	m.halfLoad = max(m.figures.values(heading, name)[1]/2, 1)
}

func (m *moves) startHalfLoad(t *trial, nodes []*process) {
	t.ask(nodes, order{Do: "start", Callers: openCallers * m.callers, Rate: m.halfLoad})
}

// felt compares the time from the joiner's start to the commit with that before and after.
func (m *moves) felt(t *trial) {
	note, three := m.figures.of("join at half load"), t.nodes
	m.startHalfLoad(t, three)
	t.lap(three, 2*m.warm)
	before := t.lap(three, 10*m.time) // as long as the join, so that both meet flushes and rounds
	joiner, whole := t.join(m.profiles)
	during := t.lap(three, 0)
	after := t.lap(three, m.time)
	compare(note, before, during)
	note("p99 right after, us", after.p99())
	note("from the joiner's start to the commit, s", whole.Seconds())
	note("move, MB/s of keys and values", 0.75*float64(t.keys*(16+t.valueBytes))/1e6/joiner.Pulled.Seconds())
}

// held is felt with a move of a byte a second.
func (m *moves) held(t *trial) {
	note, three := m.figures.of("join at half load, the move held still"), t.nodes
	m.startHalfLoad(t, three)
	t.lap(three, 2*m.warm)
	before := t.lap(three, m.time)
	t.add(1)
	t.ask(t.nodes[3:], order{Do: "pulling"})
	compare(note, before, t.lap(three, m.time))
}

func compare(note func(string, float64), before, during *lap) {
	note("p50 before, us", before.Tally.Micros(0.5))
	note("p50 during, us", during.Tally.Micros(0.5))
	note("p99 before, us", before.p99())
	note("p99 during, us", during.p99())
	note("p99 during / before", during.p99()/before.p99())
	noteFailures(note, during)
}

func noteFailures(note func(string, float64), l *lap) {
	all := 0
	for _, name := range slices.Sorted(maps.Keys(l.Failed)) {
		note("failed: "+name, float64(l.Failed[name]))
		all += l.Failed[name]
	}
	note("failed calls", float64(all))
	note("stale or empty reads", float64(l.Lost))
}

// loss has clients on two nodes while a fourth joins, and the third is killed and removed.
func (m *moves) loss(t *trial) {
	note, two := m.figures.of("join, kill and remove at half load"), t.nodes[:2]
	owners := func(node int) [][]string { return t.ask(t.nodes[node:node+1], order{Do: "owners"})[0].Owners }
	first := owners(0)
	m.startHalfLoad(t, two)
	_, took := t.join("")
	note("join, s", took.Seconds())
	joined, began := owners(3), time.Now()
	t.nodes[2].kill()
	t.ask(two[:1], order{Do: "remove", Name: "n3"})
	note("removal, s", time.Since(began).Seconds())
	calls := sumLaps(t.ask(two, order{Do: "stop"}))
	note("calls", float64(calls.Tally.Count()))
	note("p99, us", calls.p99())
	noteFailures(note, calls)
	note("keys lost", float64(sumLaps(t.ask(two, order{Do: "verify"})).Lost))
	if last := owners(0); t.err == nil {
		notePlacement(m.figures.of("placement after the join"), first, joined)
		notePlacement(m.figures.of("placement after the removal"), joined, last)
	}
}

// notePlacement compares the owners before and after a change among nodes of equal weight.
func notePlacement(note func(string, float64), before, after [][]string) {
	had, has, got := map[string]float64{}, map[string]float64{}, map[string]bool{}
	var replicas, moved, least, fullest float64
	for p := range after {
		for _, id := range before[p] {
			had[id]++
		}
		for _, id := range after[p] {
			has[id]++
			if replicas++; !slices.Contains(before[p], id) {
				moved, got[id] = moved+1, true
			}
		}
	}
	fair := replicas / float64(len(has))
	for id := range has {
		least, fullest = least+max(fair-had[id], 0), max(fullest, has[id])
	}
	note("replicas moved", moved)
	note("nodes that got some", float64(len(got)))
	note("moved / least possible", moved/least)
	note("fullest node / its share", fullest/fair)
}
