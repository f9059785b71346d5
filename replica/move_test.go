package replica_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

var (
	someReport = replica.Report{Reply: replica.Reply{Epoch: 1, Stamp: 2}, Keeps: true, Lacking: 3, Unfit: "full", Move: 4,
		ToStream: 5, Pending: 6, Records: 7, Bytes: 8, Rate: 9, Left: time.Minute, Stuck: "down", Incomplete: []byte{10}}
	someStreamRequest = replica.StreamRequest{To: 1, Epoch: 2, Stamp: 3, Lo: 4, Hi: 5}
	somePage          = replica.StreamPage{Reply: replica.Reply{Epoch: 1, Stamp: 2}, End: 3, Horizon: replica.Horizon{Closed: 5, Recorded: 4},
		Records: []replica.KeyRecord{
			{Key: []byte("a"), Record: replica.Record{Dot: vclock.Dot{Stamp: 6, Actor: 7}, Value: []byte("one")}},
			{Key: []byte("b"), Record: replica.Record{Dot: vclock.Dot{Stamp: 8, Actor: 9}, Value: []byte("two"), Deadline: 10}},
		}}
)

func appendPage(p *replica.StreamPage, dst []byte) []byte {
	dst = p.AppendHead(dst, len(p.Records))
	for i := range p.Records {
		dst = replica.AppendStreamRecord(dst, &p.Records[i])
	}
	if p.Limits != (replica.StreamLimits{}) || p.Served != 0 {
		dst = p.AppendLimits(dst)
	}
	if len(p.Blocks) > 0 {
		dst = append(p.AppendBlocksHead(dst), p.Blocks...)
	}
	return dst
}

// pageWithBlocks is somePage with something for blocks, which this package does not look into.
func pageWithBlocks() *replica.StreamPage {
	p := somePage
	p.Blocks = []byte("some blocks")
	return &p
}

// checkMessage decodes the encoding of m, and none that is cut short.
func checkMessage[M any](t *testing.T, m M, encode func(*M, []byte) []byte, decode func([]byte) (M, error)) M {
	b := encode(&m, nil)
	for i := range b {
		_, err := decode(b[:i])
		require.ErrorIs(t, err, replica.ErrMalformed, "cut at %d", i)
	}
	got, err := decode(b)
	require.NoError(t, err)
	require.Equal(t, b, encode(&got, nil))
	return got
}

func TestReportEncoding(t *testing.T) {
	r := someReport
	for range 2 {
		got := checkMessage(t, r, (*replica.Report).Append, replica.DecodeReport)
		require.Equal(t, r, got)
		got, err := replica.DecodeReport(append(r.Append(nil), "of a later version"...))
		require.NoError(t, err)
		require.Equal(t, r, got)
		r.Keeps, r.Serving = false, true
		r.DiskFails = true
	}
}

func TestStreamEncoding(t *testing.T) {
	require.Equal(t, somePage.Records, checkMessage(t, somePage, appendPage, replica.DecodeStreamPage).Records)
	q := checkMessage(t, someStreamRequest, (*replica.StreamRequest).Append, replica.DecodeStreamRequest)
	q.Lo, q.Hi = q.Hi, q.Lo
	_, err := replica.DecodeStreamRequest(q.Append(nil))
	require.ErrorIs(t, err, replica.ErrMalformed)
}

func TestPageWithBlocksEncoding(t *testing.T) {
	b := appendPage(pageWithBlocks(), nil)
	got, err := replica.DecodeStreamPage(b)
	require.NoError(t, err)
	require.Equal(t, *pageWithBlocks(), got)
	for cut := len(appendPage(&somePage, nil)) + 1; cut < len(b); cut++ {
		_, err := replica.DecodeStreamPage(b[:cut])
		require.ErrorIs(t, err, replica.ErrMalformed, "cut at %d", cut)
	}
}

// checkStable requires that what b decodes to, if anything, survives another trip.
func checkStable[M any](t *testing.T, b []byte, encode func(*M, []byte) []byte, decode func([]byte) (M, error)) {
	if m, err := decode(b); err == nil {
		again, err := decode(encode(&m, nil))
		require.NoError(t, err)
		require.Equal(t, m, again)
	}
}

func FuzzDecodeMove(f *testing.F) {
	f.Add(someReport.Append(nil))
	f.Add(someStreamRequest.Append(nil))
	f.Add(appendPage(&somePage, nil))
	f.Add(appendPage(pageWithBlocks(), nil))
	f.Add(appendPage(&replica.StreamPage{Limits: replica.StreamLimits{PageBytes: 1, WindowBytes: 2}, Served: 3}, nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		checkStable(t, b, (*replica.Report).Append, replica.DecodeReport)
		checkStable(t, b, (*replica.StreamRequest).Append, replica.DecodeStreamRequest)
		checkStable(t, b, appendPage, replica.DecodeStreamPage)
	})
}

func TestSizesReply(t *testing.T) {
	p := replica.SizesReply{Sizes: []replica.Size{{Partition: 1, Bytes: 2}, {Partition: 3, Bytes: 1 << 40}}}
	b := p.Append(nil)
	got, err := replica.DecodeSizesReply(b)
	require.NoError(t, err)
	require.Equal(t, p, got)
	_, err = replica.DecodeSizesReply(b[:len(b)-1])
	require.ErrorIs(t, err, replica.ErrMalformed)
}

func TestStreamLimits(t *testing.T) {
	for _, blocks := range []string{"", "some blocks"} {
		q := someStreamRequest
		q.Have = replica.AppendHave(nil, 4, &somePage.Records[0])
		q.WantsLimits = true
		q.Blocks = blocks != ""
		gotRequest, err := replica.DecodeStreamRequest(q.Append(nil))
		require.NoError(t, err)
		require.Equal(t, q, gotRequest)

		p := somePage
		p.Limits = replica.StreamLimits{PageBytes: 11, WindowBytes: 12}
		p.Served = 13
		if q.Blocks {
			p.Blocks = []byte(blocks)
		}
		gotPage, err := replica.DecodeStreamPageInto(nil, appendPage(&p, nil))
		require.NoError(t, err)
		require.Equal(t, p, gotPage)
	}
}
