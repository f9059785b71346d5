package lsm

import (
	"math"
	"sort"

	"example.com/kvstore/lsm/internal/base"
)

// This file chooses the token ranges that are read to estimate garbage. A keyspace slice is divided into strata
// that hold equal amounts of data, and each stratum into equal cells. A sample is one cell of each stratum:
//
//	| . . x . | x . . . | . . . x | . x . . |
//
// The cells cover the slice without overlap, so every record is equally likely to be read. The strata ensure that a
// large key group appears in each sample, in proportion to its size.

const (
	// sampleBytes is roughly how many table bytes are read to estimate the garbage in a keyspace slice.
	sampleBytes = 1 << 20
	// sampleRecords is the fewest records on which an estimate of garbage should be based. If records are large,
	// more bytes are read to reach this number.
	sampleRecords = 32
	// maxSampleBytes limits how much data is sampled for one estimate of garbage, however large the records are.
	maxSampleBytes = 4 << 20
	// busySampleBytes is how much is read to estimate garbage under load, where a rough estimate is good enough.
	busySampleBytes = sampleBytes / 4
	// minStrata and maxStrata limit the number of token ranges in one sample. Each range costs a read of at least
	// minReadBytes in every run, so a keyspace slice with many runs or large records gets fewer ranges.
	minStrata    = 4
	maxStrata    = 16
	minReadBytes = 8 << 10
	// memtableSampleTokens is the number of tokens sampled from each memtable.
	memtableSampleTokens = 2048
)

// A memtableSample describes how the records of a memtable are distributed over tokens.
type memtableSample struct {
	tokens  []uint64 // ascending
	bytes   float64  // bytes that each sampled token represents
	records float64  // records that each sampled token represents
}

// sampleMemtables returns a sample of each memtable that has records.
func (v *version) sampleMemtables() (all []memtableSample) {
	for _, m := range v.mems {
		tokens := m.SampleTokens(memtableSampleTokens)
		if n := float64(len(tokens)); n > 0 {
			all = append(all, memtableSample{tokens: tokens, bytes: float64(m.size()) / n, records: float64(m.Count()) / n})
		}
	}
	return all
}

// countUpTo returns how many sampled tokens are less than or equal to the given token. Between two sampled tokens,
// the count is interpolated to account for the records that were not sampled.
func (m *memtableSample) countUpTo(token uint64) float64 {
	n := sort.Search(len(m.tokens), func(i int) bool { return m.tokens[i] > token })
	if n == 0 || n == len(m.tokens) {
		return float64(n)
	}
	return float64(n) + float64(token-m.tokens[n-1])/float64(m.tokens[n]-m.tokens[n-1])
}

// A tokenDistribution describes how the data of a keyspace slice is spread over its tokens.
type tokenDistribution struct {
	span base.Span
	runs []*run
	mems []memtableSample
}

// sizeUpTo estimates the bytes and the records of the keyspace slice whose tokens are at most token.
func (d *tokenDistribution) sizeUpTo(token uint64) (bytes, records float64) {
	for _, r := range d.runs {
		for _, f := range r.tablesBetween(d.span.Lo, token) {
			share := 1.0
			if token < f.MaxToken {
				share = f.fractionUpToToken(token)
			}
			bytes += share * float64(f.Bytes)
			records += share * float64(f.Count)
		}
	}
	for _, m := range d.mems {
		n := m.countUpTo(token) - m.countUpTo(d.span.Lo)
		bytes += n * m.bytes
		records += n * m.records
	}
	return bytes, records
}

// quantile returns the token below which the share q of the data lies, within tolerance. Bytes and records are
// weighted equally, because sampling estimates both the garbage and the number of keys.
func (d *tokenDistribution) quantile(q, tolerance float64) uint64 {
	allBytes, allRecords := d.sizeUpTo(d.span.Hi)
	rest := d.span
	qLo := 0.0
	qHi := 1.0
	for rest.Lo < rest.Hi && qHi-qLo > tolerance {
		mid := rest.Lo + (rest.Hi-rest.Lo)/2
		bytes, records := d.sizeUpTo(mid)
		if qMid := (bytes/allBytes + records/allRecords) / 2; qMid < q {
			rest.Lo = mid + 1
			qLo = qMid
		} else {
			rest.Hi = mid
			qHi = qMid
		}
	}
	return rest.Lo
}

// tokenRangeOfPart divides the data into numParts equal parts and returns the token range of the given part. It
// returns false if the range is empty, which happens when one large record spans several parts.
func (d *tokenDistribution) tokenRangeOfPart(part, numParts uint64) (base.Span, bool) {
	width := 1 / float64(numParts)
	tolerance := width / 64
	span := base.Span{Lo: d.quantile(float64(part)*width, tolerance), Hi: d.span.Hi}
	if part == numParts-1 {
		return span, true
	}
	next := d.quantile(float64(part+1)*width, tolerance)
	span.Hi = next - 1
	return span, next > span.Lo
}

// chooseSample returns the token ranges to read to estimate the garbage in a keyspace slice. The choice varies with
// n, the number of the sample. Multiplying the sample's byte counts by scale gives estimates for the whole slice.
func (d *tokenDistribution) chooseSample(n int, thorough bool) (spans []base.Span, scale float64) {
	// Only the tables decide the size of a sample, since memtables cost no I/O.
	tables := tokenDistribution{span: d.span, runs: d.runs}
	tableBytes, records := tables.sizeUpTo(d.span.Hi)
	bytes := uint64(tableBytes)
	size := uint64(busySampleBytes)
	if thorough {
		size = sampleBytes
	}
	meanRecord := uint64(tableBytes / max(records, 1))
	size = min(max(size, sampleRecords*meanRecord), maxSampleBytes)
	if bytes <= size {
		return []base.Span{d.span}, 1
	}
	stratumCost := uint64(len(d.runs)) * max(meanRecord, minReadBytes)
	strata := min(max(size/stratumCost, minStrata), maxStrata)
	// Each stratum (an equal share of the data) is divided into this many cells, of which one is sampled.
	cells := (bytes + size - 1) / size
	for i := range strata {
		// Choose where to sample within this part of the data, as a fraction from 0 to 1. Multiples of irrational
		// numbers spread the fractions evenly, both over successive samples and over the parts.
		_, place := math.Modf(float64(n)*math.Phi + float64(i)*math.Sqrt2)
		if span, ok := d.tokenRangeOfPart(i*cells+uint64(place*float64(cells)), strata*cells); ok {
			spans = append(spans, span)
		}
	}
	return spans, float64(cells)
}
