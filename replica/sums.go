package replica

import "encoding/binary"

// AskSums asks an owner for its sums up to a stamp. The answer is a reply head, and 16 bytes
// for each Chunk of the partitions, in their order. Versions up to 0.3.0 refuse.
//
//	kind 1 | to 8 | epoch 8 | stamp 8 | up to 8 | chunk 4 | partitions, a bit each
type AskSums struct {
	To, Epoch, Stamp uint64 // as in a Request
	UpTo             uint64
	Chunk            uint32
	Partitions       []byte
}

const askSumsHead = 1 + 8*4 + 4

// Append encodes the message.
func (a *AskSums) Append(dst []byte) []byte {
	dst = append(dst, ExchangeSums)
	for _, x := range []uint64{a.To, a.Epoch, a.Stamp, a.UpTo} {
		dst = binary.LittleEndian.AppendUint64(dst, x)
	}
	return append(binary.LittleEndian.AppendUint32(dst, a.Chunk), a.Partitions...)
}

// DecodeAskSums decodes what Append made. Partitions alias b.
func DecodeAskSums(b []byte) (AskSums, error) {
	if len(b) < askSumsHead || b[0] != ExchangeSums {
		return AskSums{}, ErrMalformed
	}
	u := func(at int) uint64 { return binary.LittleEndian.Uint64(b[at:]) }
	a := AskSums{To: u(1), Epoch: u(9), Stamp: u(17), UpTo: u(25), Chunk: binary.LittleEndian.Uint32(b[33:]), Partitions: b[askSumsHead:]}
	if a.Chunk == 0 || a.Chunk > MaxFloors {
		return AskSums{}, ErrMalformed
	}
	return a, nil
}
