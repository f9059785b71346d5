//go:build system || invariants

package soak

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	sampleEvery = 5 * time.Second
	// A longer time between two samples means that the processes were stopped.
	longestGap = time.Minute
	// allowedRise is the share by which a level may rise from the third quarter to the fourth.
	allowedRise = 0.1
)

// A measure is something that must not grow. Its slack is allowed on top of allowedRise, since small
// numbers move in steps that are large for them.
type measure struct {
	name  string
	slack float64
}

var (
	heap        = measure{"heap, MB", 1}
	resident    = measure{"resident, MB", 1}
	disk        = measure{"disk, MB", 1}
	goroutines  = measure{"goroutines", 2}
	descriptors = measure{"descriptors", 2}
	bucket      = measure{"bucket, MB", 1}

	// The parts of the resident memory are only reported. They have no limit, because memory moves between them.
	memtables   = measure{"memtables, MB", math.Inf(1)}
	recordCache = measure{"record cache, MB", math.Inf(1)}
	goRuntime   = measure{"Go runtime, MB", math.Inf(1)}
	program     = measure{"program, MB", math.Inf(1)}
)

// A series has the samples of one measure at one place, by quarter of the run.
type series struct {
	place string
	measure
	quarters [4][]float64
}

// level is the upper quartile of a quarter's samples. Memory and disk rise and fall with each flush, and
// the quartile follows the tops of those teeth. Neither a short spike nor the dip after a pause moves it.
func (s *series) level(quarter int) float64 {
	sorted := slices.Sorted(slices.Values(s.quarters[quarter]))
	return sorted[len(sorted)*3/4]
}

func (s *series) rises() bool { return s.level(3) > s.level(2)*(1+allowedRise)+s.slack }

// A record has all the samples of a run.
type record struct {
	length, elapsed time.Duration
	series          []*series
}

// advance moves the time of the run on, but not by a gap in which the processes were stopped.
func (r *record) advance(gap time.Duration) {
	if gap > longestGap {
		gap = sampleEvery
	}
	r.elapsed += gap
}

// quarter is the one that is under way, from 0, or 4 at the end.
func (r *record) quarter() int { return min(int(4*r.elapsed/r.length), 4) }

func (r *record) add(place string, m measure, value float64) {
	i := slices.IndexFunc(r.series, func(s *series) bool { return s.place == place && s.measure == m })
	if i < 0 {
		i = len(r.series)
		r.series = append(r.series, &series{place: place, measure: m})
	}
	samples := &r.series[i].quarters[r.quarter()]
	*samples = append(*samples, value)
}

// table shows the levels of the quarters that have ended.
func (r *record) table() string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprint(w, "\tuntil\t")
	for q := range r.quarter() {
		fmt.Fprintf(w, "%v\t", r.length*time.Duration(q+1)/4)
	}
	for _, s := range r.series {
		fmt.Fprintf(w, "\n%s\t%s\t", s.place, s.name)
		for q := range r.quarter() {
			fmt.Fprintf(w, "%.1f\t", s.level(q))
		}
	}
	fmt.Fprintln(w)
	w.Flush()
	return b.String()
}

// rising names all that is not level in the second half.
func (r *record) rising() (names []string) {
	for _, s := range r.series {
		if s.rises() {
			names = append(names, s.place+" "+s.name)
		}
	}
	return names
}

func TestOnlyLastingGrowthRises(t *testing.T) {
	teeth := func(minute float64) float64 { return 100 + float64(int(minute*60)%420)/7 }
	between := func(from, to, factor float64) func(float64) float64 {
		return func(minute float64) float64 {
			if minute >= from && minute < to {
				return factor * teeth(minute)
			}
			return teeth(minute)
		}
	}
	shapes := map[string]func(minute float64) float64{
		"flat":             func(float64) float64 { return 50 },
		"teeth":            teeth,
		"warming up":       func(minute float64) float64 { return min(minute, 55) },
		"a spike":          between(100, 103, 10),
		"a dip":            between(65, 77, 0.1),
		"a leak":           func(minute float64) float64 { return 46 + 0.4*minute },
		"a leak and teeth": func(minute float64) float64 { return teeth(minute) + minute },
		"a late step":      between(105, 120, 1.5),
	}
	r := record{length: 2 * time.Hour}
	for ; r.elapsed < r.length; r.advance(sampleEvery) {
		for name, shape := range shapes {
			r.add(name, heap, shape(r.elapsed.Minutes()))
		}
	}
	require.ElementsMatch(t, []string{"a leak heap, MB", "a leak and teeth heap, MB", "a late step heap, MB"}, r.rising())
	require.Regexp(t, `flat +heap, MB( +50\.0){4}\n`, r.table())
}

func TestPauseIsLeftOut(t *testing.T) {
	r := record{length: time.Hour}
	r.advance(20 * time.Second)
	r.advance(15 * time.Minute)
	require.Equal(t, 20*time.Second+sampleEvery, r.elapsed)
}
