package paxos

import (
	"encoding/binary"
	"time"

	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// OpPrepare asks an owner to promise a ballot, and OpRelease withdraws that request. An owner that promises replies
// as it does to a read. An owner with a conflicting promise replies with the status Superseded, and puts that
// promise's ballot in the reply's dot. Both requests consist of a read request, followed by
//
//	ballot 8 | id 8 | lease 8
//
// The integers are little-endian, and the lease is in nanoseconds.
const OpPrepare, OpRelease replica.Op = 27, 28

// MaxLease is the longest time for which an owner reserves a key for one proposer, while other proposers wait.
const MaxLease = time.Second

const prepareBytes = 3 * 8

// AppendToReadRequest adds p to an encoded read request.
func (p *Prepare) AppendToReadRequest(request []byte) []byte {
	request = binary.LittleEndian.AppendUint64(request, p.Ballot)
	request = binary.LittleEndian.AppendUint64(request, p.ID)
	return binary.LittleEndian.AppendUint64(request, uint64(p.Lease))
}

// DecodePrepare decodes a message built by Prepare.AppendToReadRequest. The request's key aliases b, and the prepare's key is a
// copy.
func DecodePrepare(b []byte) (replica.Request, Prepare, error) {
	if len(b) < prepareBytes {
		return replica.Request{}, Prepare{}, replica.ErrMalformed
	}
	q, err := replica.DecodeRead(b[:len(b)-prepareBytes])
	b = b[len(b)-prepareBytes:]
	p := Prepare{Key: string(q.Key), Ballot: binary.LittleEndian.Uint64(b), ID: binary.LittleEndian.Uint64(b[8:])}
	p.Token = ring.Token(p.Key)
	p.Lease = time.Duration(min(binary.LittleEndian.Uint64(b[16:]), uint64(MaxLease)))
	return q, p, err
}
