package move

import "time"

const (
	// The rate is measured over the last maxRateSamples samples, which are at least minSampleGap apart.
	maxRateSamples = 10
	minSampleGap   = time.Second
	// minOutage is the shortest pause between two pages that can count as an outage.
	minOutage = 5 * time.Second
)

// A recentRate measures how fast data has been arriving lately, without counting an outage that has ended.
type recentRate struct {
	samples []rateSample // oldest first
	latest  rateSample
	// followsOutage is set if the pause before the latest page was left out.
	followsOutage bool
}

type rateSample struct {
	at         time.Time
	totalBytes int64
}

func newRecentRate(now time.Time) recentRate {
	start := rateSample{at: now}
	return recentRate{samples: []rateSample{start}, latest: start}
}

// record notes that a page has arrived, which brings the total to totalBytes.
func (r *recentRate) record(now time.Time, totalBytes int64) {
	if len(r.samples) == 0 {
		*r = newRecentRate(now)
	}
	pause := now.Sub(r.latest.at)
	// Two long pauses in a row mean that the transfer has become slow, so the second one counts.
	r.followsOutage = !r.followsOutage && pause > max(r.span(), minOutage)
	if r.followsOutage {
		for i := range r.samples {
			r.samples[i].at = r.samples[i].at.Add(pause)
		}
	}
	r.latest = rateSample{now, totalBytes}
	if now.Sub(r.samples[len(r.samples)-1].at) >= minSampleGap {
		r.samples = append(r.samples, r.latest)
		r.samples = r.samples[max(len(r.samples)-maxRateSamples, 0):]
	}
}

// bytesPerSecond returns the rate, or 0 if it is unknown.
func (r *recentRate) bytesPerSecond(now time.Time) float64 {
	if len(r.samples) == 0 {
		return 0
	}
	// The rate falls while no page arrives.
	elapsed := max(r.span(), now.Sub(r.latest.at))
	if elapsed <= 0 {
		return 0
	}
	return float64(r.latest.totalBytes-r.samples[0].totalBytes) / elapsed.Seconds()
}

func (r *recentRate) span() time.Duration { return r.latest.at.Sub(r.samples[0].at) }
