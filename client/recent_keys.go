package client

import "sync/atomic"

const (
	// recentKeySlots is the size of the hash table of recently used keys. A key is overwritten after roughly this
	// many calls on other keys.
	recentKeySlots = 512
	// repeatWeight is added to recentKeys.score for each call on a recently used key. Every other call subtracts 1,
	// so the score grows while more than a fifth of the calls repeat a key.
	repeatWeight = 4
	// If recentKeys.score, which measures how often calls repeat a key, exceeds fewKeysScore, the client is assumed
	// to use only a few keys. All keys are then treated as frequently used (hot).
	fewKeysScore = 64
)

// recentKeys guesses which keys are hot, that is, used often. Paxos calls on a hot key should all go to the key's
// first owner, which combines the calls of all clients into shared rounds. Rounds started by different owners would
// preempt each other.
//
// The zero value is ready for concurrent use. A lost update only makes the guess less accurate.
type recentKeys struct {
	hashes [recentKeySlots]atomic.Uint64
	// repeated records whether each slot's key has been used more than once. A key is hot only from its third use.
	// Among thousands of keys, second uses are common by chance, and each call outside a bundle needs its own system
	// calls on all owners.
	repeated [recentKeySlots]atomic.Bool
	// score measures how often calls repeat a recent key. While it is high, all keys are treated as frequently used
	// (hot). Without it, two hot keys that collide in the hash table would keep evicting each other and never be
	// detected.
	score atomic.Int32
}

// recordKeyUse records a call on the key with the given hash, and reports whether the key may be hot.
func (k *recentKeys) recordKeyUse(hash uint64) (mayBeHot bool) {
	slot := hash % recentKeySlots
	previous := k.hashes[slot].Swap(hash)
	wasRepeated := k.repeated[slot].Swap(previous == hash)
	score := k.score.Load()
	if previous == hash {
		k.score.Store(min(score+repeatWeight, 2*fewKeysScore))
		return wasRepeated || score > fewKeysScore
	}
	if score > 0 {
		k.score.Store(score - 1)
	}
	return score > fewKeysScore
}
