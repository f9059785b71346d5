package client

import "sync/atomic"

const (
	// recentKeySlots is roughly the number of calls for which a key is remembered.
	recentKeySlots = 512
	// A repeated key raises the score by repeatWeight, and any other key lowers it by one. The score therefore grows
	// while more than a fifth of the calls repeat a key.
	repeatWeight = 4
	// fewKeysScore is the score above which all keys count as hot.
	fewKeysScore = 64
)

// recentKeys guesses which keys are hot. Paxos calls on a hot key must not be bundled. At the key's first owner the
// calls of all clients share their ballots, whereas at different owners they would preempt each other.
//
// The zero value is ready for concurrent use. A lost update only makes the guess less accurate.
type recentKeys struct {
	hashes [recentKeySlots]atomic.Uint64
	// score detects a client that uses few keys. Some of those share a slot, and would otherwise seem cold.
	score atomic.Int32
}

// noteUse records a call on the key with the given hash, and reports whether the key may be hot.
func (k *recentKeys) noteUse(hash uint64) (mayBeHot bool) {
	previous := k.hashes[hash%recentKeySlots].Swap(hash)
	score := k.score.Load()
	if previous == hash {
		k.score.Store(min(score+repeatWeight, 2*fewKeysScore))
		return true
	}
	if score > 0 {
		k.score.Store(score - 1)
	}
	return score > fewKeysScore
}
