package memtable

import (
	"testing"

	"example.com/kvstore/lsm/internal/base"
)

const benchKeys = 300_000

func fill(m *Table) {
	r := record(0, "a key of 16 byte", 1, string(make([]byte, 100)))
	for i := range uint64(benchKeys) {
		r.Token = base.MixToken(i)
		m.Apply(r)
	}
}

func BenchmarkFill(b *testing.B) {
	p := newPool(64 << 20)
	for b.Loop() {
		m := newTableIn(p, 64<<20, benchKeys)
		fill(m)
		m.Free()
	}
	b.ReportMetric(float64(b.Elapsed())/float64(b.N)/benchKeys, "ns/key")
}

// Each view has one of 4,096 partitions.
func BenchmarkNarrowView(b *testing.B) {
	m := newTable(64 << 20)
	defer m.Free()
	fill(m)
	for lo := uint64(0); b.Loop(); lo += 1 << 52 {
		m.View(lo, lo+1<<52-1).Close()
	}
}
