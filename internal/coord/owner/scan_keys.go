package owner

import (
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// OpScanKeys is a scan with PageOptions, which truncate the values or shorten the page. The request begins
// with one byte for PageOptions.Detail and the flags, and one byte for PageOptions.Step:
//
//	detail 1 | step 1 | replica.ScanRequest
const OpScanKeys replica.Op = 37

// PageOptions control the size and contents of a scan page. The zero value requests a full page of complete values.
type PageOptions struct {
	Detail ValueTruncationMode
	// Step is the backoff level after earlier pages have timed out. Each level halves the page size.
	Step pace.BackoffLevel
	// Short requests a page of only about 100 live values (ShortPageValues).
	Short bool
	// OmitValues leaves out the values of non-causal records, because another owner sends those values. The dots
	// (write IDs) are enough to compare the copies. Omitted values still count towards the page's size, so that
	// both owners' pages end at the same key.
	OmitValues bool
}

// These bits encode PageOptions.Short and PageOptions.OmitValues in the first byte of an OpScanKeys request.
const (
	shortFlag      = 1 << 7
	omitValuesFlag = 1 << 6
	detailFlags    = shortFlag | omitValuesFlag
)

// MaxBytes returns the limit on the total size of the page's keys and values. The last record may exceed it.
func (f PageOptions) MaxBytes() int { return f.reduceLimitForBackoff(PageBytes) }

// reduceLimitForBackoff returns fullPageLimit halved once for each backoff level in f.Step, so that pages shrink after
// timeouts.
func (f PageOptions) reduceLimitForBackoff(fullPageLimit int) int {
	_, size := f.Step.ScaleWindowAndSize(1, fullPageLimit, 1)
	return size
}

// AppendEncoded appends the two option bytes with which an OpScanKeys request begins.
func (f PageOptions) AppendEncoded(dst []byte) []byte {
	detail := byte(f.Detail)
	if f.Short {
		detail |= shortFlag
	}
	if f.OmitValues {
		detail |= omitValuesFlag
	}
	return append(dst, detail, byte(f.Step))
}

// A ValueTruncationMode specifies how much of each value a scan needs. Its numeric values are sent in OpScanKeys requests.
type ValueTruncationMode uint8

const (
	// Values requests complete values.
	Values ValueTruncationMode = iota
	// States is like Keys, but also requests the complete values of counters, sets and maps.
	States
	// Keys requests only the keys, with their versions and expiry times.
	Keys
)

// TruncateValues returns r without the data that the scan does not need. Each unneeded value is cut to one byte.
// The version, expiry and number of siblings do not change. One byte is kept because an empty value is special: it
// merges with a counter, set or map instead of conflicting with it.
//
// TruncateValues is deterministic and idempotent, so owners with the same record return the same result. The result must
// never be stored, because it has the same dot as the complete record. It may share memory with r.
func (d ValueTruncationMode) TruncateValues(r replica.Record) replica.Record {
	if d == Values {
		return r
	}
	if !r.Causal {
		r.Value = truncatedValue(vclock.Sibling{Dot: r.Dot, Deadline: r.Deadline, Value: r.Value}, d == States)
		return r
	}
	set, err := r.Set()
	if err != nil {
		return r // The code that later decodes r reports the corruption.
	}
	// To tell whether several siblings really conflict, the coordinator has to try merging them. For that it needs
	// the complete value of any counter, set or map among them.
	keepCRDTs := d == States || len(set.Siblings) > 1
	for i, s := range set.Siblings {
		set.Siblings[i].Value = truncatedValue(s, keepCRDTs)
	}
	r.Value = vclock.AppendSet(nil, set)
	return r
}

// truncatedValue shortens the value of s for a scan that does not need it. It keeps any Paxos header, which
// contains the version, and one byte to show that the value is not empty. If keepCRDTs is set, a counter, set or
// map is returned whole.
func truncatedValue(s vclock.Sibling, keepCRDTs bool) []byte {
	shown := paxos.ToClientSibling(s).Value
	if len(shown) == 0 || (keepCRDTs && crdt.Encoded(shown)) {
		return s.Value
	}
	header := len(s.Value) - len(shown)
	return s.Value[:header+1]
}

// decodeScanRequest decodes the request of any operation that reads a page.
func decodeScanRequest(op replica.Op, b []byte) (replica.ScanRequest, PageOptions, error) {
	var opts PageOptions
	if op == OpScanKeys {
		if len(b) < 2 || ValueTruncationMode(b[0]&^detailFlags) > Keys {
			return replica.ScanRequest{}, opts, replica.ErrMalformed
		}
		opts = PageOptions{
			Detail:     ValueTruncationMode(b[0] &^ detailFlags),
			Step:       pace.BackoffLevel(b[1]),
			Short:      b[0]&shortFlag != 0,
			OmitValues: b[0]&omitValuesFlag != 0,
		}
		b = b[2:]
	}
	q, err := replica.DecodeScan(b)
	return q, opts, err
}
