package access

import (
	"crypto/sha256"
	"encoding/binary"

	"example.com/kvstore/internal/secret"
)

// A digest stands for a token. The time of a lookup by it tells nothing of the token.
type digest [sha256.Size]byte

func digestOf(token string) digest { return sha256.Sum256([]byte(secret.Bare(token))) }

// holders is a hash table of the rights of tokens. A digest is a hash already, and a map that hashed it
// again would take half the time of a verdict.
type holders [MaxTokens / 4][]holder

type holder struct {
	token  digest
	rights *rights
}

func (h *holders) bucket(token *digest) *[]holder {
	return &h[int(binary.LittleEndian.Uint16(token[:]))%len(h)]
}

func (h *holders) add(token *digest, r *rights) {
	bucket := h.bucket(token)
	*bucket = append(*bucket, holder{*token, r})
}

// find gives nil for a token that was not added.
func (h *holders) find(token *digest) *rights {
	bucket := *h.bucket(token)
	for i := range bucket {
		if bucket[i].token == *token {
			return bucket[i].rights
		}
	}
	return nil
}
