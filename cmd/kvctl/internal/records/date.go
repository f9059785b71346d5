package records

import (
	"regexp"
	"strings"
	"time"
)

// normalizeDate rewrites a date that begins with its year or names its month, such as 2041/3/4 or 4 Mar 2041, as
// 2041-03-04, and keeps a time that follows it. It returns any other text unchanged, because 03/04/2041 may be in March
// or in April.
func normalizeDate(text string) string {
	date, _, _ := strings.Cut(text, " ")
	if date == "" {
		// Most fields are absent, and each failed parse allocates an error.
		return text
	}
	for _, layout := range []string{"2006/1/2", "2006.1.2", "2006-1-2"} {
		if day, err := time.Parse(layout, date); err == nil {
			return day.Format(time.DateOnly) + text[len(date):]
		}
	}
	return normalizeDateWithMonthName(text)
}

const (
	weekdayPattern = `(?i)^((mon|tue|wed|thu|fri|sat|sun)[a-z]*[.,]* +)?`
	dayPattern     = `(?P<day>\d\d?)(st|nd|rd|th)?`
	monthPattern   = `(?P<month>[a-z]{3,9})`
	// A year needs four digits, because 04-Mar-41 may be in 2004 or in 2041.
	yearPattern = `(?P<year>\d{4})`
	timePattern = `(,? +(?P<time>\d.*))?$`
)

// datesWithMonthName match 4 Mar 2041, March 4, 2041, 2041-Mar-04, and the output of date(1).
var datesWithMonthName = []*regexp.Regexp{
	regexp.MustCompile(weekdayPattern + dayPattern + `[ ./-]*` + monthPattern + `[ ,./-]*` + yearPattern + timePattern),
	regexp.MustCompile(weekdayPattern + monthPattern + `[ ./-]*` + dayPattern + `[ ,./-]+` + yearPattern + timePattern),
	regexp.MustCompile(weekdayPattern + yearPattern + `[ ./-]*` + monthPattern + `[ ./-]*` + dayPattern + timePattern),
	regexp.MustCompile(weekdayPattern + monthPattern + ` +` + dayPattern + ` +(?P<time>\d\d:.*) ` + yearPattern + `$`),
}

func normalizeDateWithMonthName(text string) string {
	if !strings.ContainsAny(text, "aeouAEOU") {
		// Every month's name has one of these vowels. The check spares numbers and RFC 3339 times the patterns.
		return text
	}
	for _, pattern := range datesWithMonthName {
		match := pattern.FindStringSubmatch(text)
		if match == nil {
			continue
		}
		part := func(name string) string { return match[pattern.SubexpIndex(name)] }
		month := part("month")
		if strings.EqualFold(month, "Sept") {
			month = "Sep"
		}
		for _, layout := range []string{"2 Jan 2006", "2 January 2006"} {
			if day, err := time.Parse(layout, part("day")+" "+month+" "+part("year")); err == nil {
				return strings.TrimSpace(day.Format(time.DateOnly) + " " + part("time"))
			}
		}
	}
	return text
}
