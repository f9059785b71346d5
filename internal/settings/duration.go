package settings

import (
	"errors"
	"math"
	"strings"
	"time"
)

var errDuration = errors.New("invalid duration")

// parseDurationWithDays is like time.ParseDuration, but also accepts a leading number of days, as in "7d" or
// "1d12h". A day has 24 hours.
func parseDurationWithDays(s string) (time.Duration, error) {
	days, rest, hasDays := strings.Cut(s, "d")
	if !hasDays {
		return time.ParseDuration(s)
	}
	if strings.Trim(days, "+-.0123456789") != "" || strings.ContainsAny(rest, "+-") {
		return 0, errDuration
	}
	asHours, err := time.ParseDuration(days + "h")
	if err != nil {
		return 0, err
	}
	remainder, err := time.ParseDuration("0s" + rest)
	if err != nil || asHours.Abs() > (math.MaxInt64-remainder)/24 {
		return 0, errDuration
	}
	if strings.HasPrefix(days, "-") {
		remainder = -remainder
	}
	return 24*asHours + remainder, nil
}
