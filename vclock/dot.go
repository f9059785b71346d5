package vclock

import "fmt"

// A Dot identifies a write by its timestamp and the actor that issued the timestamp. Dots are never reused, so two
// records with the same dot are the same write (invariant I6). Stamp is the timestamp.
type Dot struct{ Stamp, Actor uint64 }

// Compare orders dots by stamp, then actor. It returns -1, 0 or +1.
func (d Dot) Compare(e Dot) int {
	switch {
	case d == e:
		return 0
	case d.Less(e):
		return -1
	}
	return 1
}

// Less reports whether d orders before e.
func (d Dot) Less(e Dot) bool { return d.Stamp < e.Stamp || (d.Stamp == e.Stamp && d.Actor < e.Actor) }

// StrongActor is the actor of every strong write (a write agreed through Paxos), regardless of which node proposed
// it. No node uses it as its own actor.
const StrongActor uint64 = 0xFFFFFFFE << 32

// Strong reports whether d identifies a write that was agreed through Paxos.
func (d Dot) Strong() (isPaxosWrite bool) { return d.Actor == StrongActor }

// IsZero reports whether d is the zero dot, which no write carries.
func (d Dot) IsZero() bool { return d == Dot{} }

// String formats the dot as stamp@actor in hexadecimal.
func (d Dot) String() string { return fmt.Sprintf("%x@%x", d.Stamp, d.Actor) }
