package records

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/internal/base/settings"
)

// maxLifetime is the longest lifetime that a file can state as a bare number. A larger number is a Unix time.
const maxLifetime = 20 * 365 * 24 * time.Hour

// An expiryField is a field in which a file may state when a record expires.
type expiryField struct {
	name string
	// unit is the time unit of a TTL that is given as a bare number. It is zero if the field holds only absolute
	// times.
	unit time.Duration
}

// expiryFields lists the usual names for an expiry in order of precedence. Points in time precede lifetimes,
// because a point in time stays correct as the file ages.
var expiryFields = append([]expiryField{
	{"expires", 0}, {"expires_at", 0}, {"expire_at", 0}, {"pexpireat", 0},
	{"expiration_time", 0}, {"expiry_time", 0}, {"expire_time", 0}, {"pexpiretime", 0},
	{"expires_at_ms", 0}, {"expire_at_ms", 0},
	{"expiration", time.Second}, {"expiry", time.Second}, {"expire", time.Second},
	{"ttl", time.Second}, {"ttl_seconds", time.Second}, {"time_to_live", time.Second}, {"expires_in", time.Second},
	{"pttl", time.Millisecond}, {"ttl_ms", time.Millisecond},
}, ambiguousExpiryFields...)

// ambiguousExpiryFields often hold application data, such as a coupon's end date, instead of the key's expiry.
var ambiguousExpiryFields = []expiryField{
	{"expiration_date", 0}, {"expiry_date", 0}, {"expire_date", 0}, {"expires_on", 0}, {"valid_until", 0}, {"exp", 0},
}

// vagueExpiryNames do not say whether they hold a lifetime or a date, such as 1229 for December 2029.
var vagueExpiryNames = []string{"expiration", "expiry", "expire"}

var wordSeparators = strings.NewReplacer("_", "", "-", "")

// expiryFieldNames maps a name without separators, such as "expiresat", to its spelling in expiryFields,
// "expires_at".
var expiryFieldNames = func() map[string]string {
	names := map[string]string{}
	for _, field := range expiryFields {
		names[wordSeparators.Replace(field.name)] = field.name
	}
	return names
}()

// expiryFieldForName returns the expiry field that a normalized name such as "expiresat" refers to, or "".
func expiryFieldForName(name string) string { return expiryFieldNames[wordSeparators.Replace(name)] }

// isThirdPartyExpiryField reports whether field is another program's name for an expiry. Such a field may mean something else
// in a given file, so an invalid value causes only a warning.
func isThirdPartyExpiryField(field string) bool {
	return field != "expires" && field != "ttl" && expiryFieldForName(field) != ""
}

// namesColumns reports whether the user has chosen the field of the key or of the value.
func (o *Options) namesColumns() bool { return o.KeyField != "" || o.ValueField != "" }

// namesExpiryField reports whether the user has chosen the field that holds the expiry.
func (o *Options) namesExpiryField() bool {
	return o.ExpiryField != "" && !strings.EqualFold(o.ExpiryField, "none")
}

// namedExpiryField describes Options.ExpiryField. A usual name such as "pttl" keeps its unit, and any other field is
// read like "expiry".
func (o *Options) namedExpiryField() expiryField {
	name := cmp.Or(expiryFieldForName(normalizeFieldName(o.ExpiryField)), "expiry")
	i := slices.IndexFunc(expiryFields, func(f expiryField) bool { return f.name == name })
	return expiryFields[i]
}

func (o *Options) validateExpiryField() error {
	if sameName(o.ExpiryField, cmp.Or(o.KeyField, "key")) || sameName(o.ExpiryField, cmp.Or(o.ValueField, "value")) {
		return errors.New("--expiry-field names the field of the key or the value; give another field, or none")
	}
	return nil
}

// ErrNoExpiryField means that Options.ExpiryField is probably misspelt.
var ErrNoExpiryField = errors.New("nothing was stored; correct --expiry-field")

// maxHeldBytes limits the memory for the records that precede the first one with Options.ExpiryField.
const maxHeldBytes = 32 << 20

// readAllOnceExpiryFieldIsSeen is like readAll, but holds records back until one has Options.ExpiryField. A misspelt
// name would otherwise store expired records permanently, and a corrected import would skip them, not delete them.
func (r *Reader) readAllOnceExpiryFieldIsSeen(yield func(Record, error) bool) {
	const recordOverheadBytes = 100
	var held []Record
	size := 0
	for rec, err := range r.readAll {
		if err == nil && !r.sawExpiryField {
			held = append(held, rec)
			size += len(rec.Key) + len(rec.Value) + recordOverheadBytes
			if size > maxHeldBytes {
				break
			}
			continue
		}
		for ; r.sawExpiryField && len(held) > 0; held = held[1:] {
			if !yield(held[0], nil) {
				return
			}
		}
		if !yield(rec, err) {
			return
		}
	}
	if len(held) > 0 {
		yield(Record{}, fmt.Errorf("no record up to line %d has the field %.40q, so %w, or add the field to the first record as null",
			held[len(held)-1].Line, r.options.ExpiryField, ErrNoExpiryField))
	}
}

// recognizesExpiryField reports whether one of expiryFields counts as an expiry although the user has not named it.
func (o *Options) recognizesExpiryField(field string) bool {
	switch {
	case o.ValueField == wholeObject, o.namesExpiryField():
		return false
	case o.ExpiryField != "":
		// With "none", setExpiry drops these fields, and the user needs no warning about that.
		return true
	case !o.namesColumns(), !isThirdPartyExpiryField(field):
		return true
	}
	// A user who names the columns imports an application's table, whose other columns may mean anything. Strict
	// mode leaves out no column, so there a clear name can only be meant as the expiry.
	return o.Strict && !slices.Contains(ambiguousExpiryFields, expiryField{name: field})
}

// setExpiry sets the record's expiry from the first field that states one.
func (r *Reader) setExpiry(rec *Record, f rawFields) error {
	fields := expiryFields
	isNamed := r.options.namesExpiryField()
	if isNamed {
		fields = []expiryField{r.options.namedExpiryField()}
		r.sawExpiryField = r.sawExpiryField || f.has(fields[0].name)
	} else if r.options.ExpiryField != "" {
		return nil
	}
	used := ""
	for _, field := range fields {
		text := normalizeInteger(strings.TrimSpace(f[field.name]))
		if isNamed {
			text = r.normalizeNamedExpiry(text)
		}
		if text == "" || text == "-1" {
			// Redis reports -1 for a key that does not expire.
			continue
		}
		if used != "" {
			r.scanner.warn(fmt.Sprintf("the %s is left out where %s is given too", field.name, used))
			continue
		}
		if (isNamed || isThirdPartyExpiryField(field.name)) && lacksZone(text) {
			// SQL databases write such times. An expiry that is some hours off is better than none.
			r.scanner.warn(fmt.Sprintf("the field %q has no time zone, so UTC is assumed", cmp.Or(r.options.ExpiryField, field.name)))
			text += "Z"
		}
		expires, ttl, err := field.parse(text)
		isVague := !isNamed && r.options.namesColumns() && slices.Contains(vagueExpiryNames, field.name)
		switch {
		case isVague && isSmallNumber(text):
			return fmt.Errorf("the field %q may hold a date or seconds; name it with --expiry-field for seconds, or give --expiry-field none", field.name)
		case err != nil && isNamed && field.unit != 0:
			return fmt.Errorf("the expiry is %.40q; use a duration such as 90m, %s", text, namedExpiryForms)
		case err != nil && isNamed:
			return fmt.Errorf("the expiry is %.40q; use %s", text, namedExpiryForms)
		case err != nil && !isThirdPartyExpiryField(field.name):
			return err
		case err != nil:
			r.scanner.warn(fmt.Sprintf("the field %q is left out (an expiry must be a time with its zone, or a Unix time)", field.name))
			continue
		case expires.IsZero() && ttl == 0:
			r.scanner.warn(fmt.Sprintf("%s of 0 is left out, so the record does not expire by it "+
				"(if 0 means that it is about to expire, as in Redis, write -2)", withArticle(field.name)))
			continue
		case isNamed && !expires.IsZero() && compactDateTime.MatchString(text):
			// Strict mode accepts the number too, because a far date that stands for "never" works either way.
			r.reportAssumptionOnce(fmt.Sprintf("warning: the number in the field %.40q looks like a date and time, but is read "+
				"as a Unix time, which is far from that date (write a date as 2030-01-31T12:00:00Z)", r.options.ExpiryField))
		case isNamed && ttl != 0 && field.unit == time.Second && strings.Trim(text, "0123456789.") == "":
			r.reportAssumptionOnce(fmt.Sprintf("the number in the field %.40q is read as seconds from now, not as days or a date",
				r.options.ExpiryField))
		case isNamed:
		case isThirdPartyExpiryField(field.name):
			r.reportAssumptionOnce("the field " + field.name + " is read as the record's expiry; --expiry-field none turns that off")
		case field.name == "ttl" && expires.Unix() > 0:
			r.reportAssumptionOnce("the ttl is read as the time at which the record expires; a number of over 20 years is a Unix time")
		}
		used = field.name
		rec.Expires = expires
		rec.TTL = ttl
	}
	return nil
}

const namedExpiryForms = "a date such as 2030-01-31, a time such as 2030-01-31T12:00:00Z, or a Unix time"

// compactDateTime matches a date and time without separators, to the minute, second or millisecond. With ten digits,
// such a number may be a plausible Unix time. The month may be 00 after a spreadsheet has rounded the number.
var compactDateTime = regexp.MustCompile(`^((19|20|21)\d\d|2999|9999)(0\d|1[0-2])(\d{6}|\d{8}|\d{11})(\.\d*)?$`)

// normalizeNamedExpiry rewrites the forms in which databases export a column of dates. Only Options.ExpiryField
// accepts them, because in another field they may be application data.
func (r *Reader) normalizeNamedExpiry(text string) string {
	switch strings.ToLower(text) {
	case "null", `\n`, "infinity", "+infinity":
		return ""
	case "-infinity":
		return "-2"
	}
	if _, err := time.Parse(time.DateOnly, text); err != nil {
		return text
	}
	r.reportAssumptionOnce(fmt.Sprintf("a date in the field %.40q is read as the start of that day in UTC", r.options.ExpiryField))
	return text + "T00:00:00Z"
}

func withArticle(fieldName string) string {
	if strings.HasPrefix(fieldName, "e") {
		return "an " + fieldName
	}
	return "a " + fieldName
}

// isSmallNumber reports whether text is a number that is too small for a Unix time.
func isSmallNumber(text string) bool {
	n, err := strconv.ParseFloat(text, 64)
	return err == nil && n <= maxLifetime.Seconds()
}

// parse returns the point in time or the lifetime that text states.
func (e expiryField) parse(text string) (expires time.Time, ttl time.Duration, err error) {
	n, err := strconv.ParseFloat(text, 64)
	isNumber := err == nil && n < math.MaxInt64
	switch {
	case isNumber && n == 0:
		return expires, 0, nil
	case isNumber && n == -2, isNumber && n < 0 && e.unit != 0 && isThirdPartyExpiryField(e.name):
		// For a key that has already expired, Redis reports -2, and other programs report a negative lifetime.
		return time.Unix(0, 0), 0, nil
	case isNumber && e.unit == time.Millisecond && n <= float64(maxLifetime.Milliseconds()):
		ttl, err = ParseTTL(text + "ms")
		return expires, ttl, err
	case isNumber && n > maxLifetime.Seconds():
		return unixTime(n), 0, nil
	}
	if e.unit == 0 || strings.Contains(text, ":") {
		expires, err = parseTime(e.name, text)
	} else {
		ttl, err = ParseTTL(text)
	}
	return expires, ttl, err
}

// unixTime converts a Unix time in seconds, milliseconds, microseconds or nanoseconds. It chooses the largest unit
// that yields a four-digit year.
func unixTime(n float64) time.Time {
	const lastSecondOfYear9999 = 253402300799
	for n > lastSecondOfYear9999 {
		n /= 1000
	}
	return time.UnixMilli(int64(math.Round(n * 1000)))
}

// ParseTTL parses a duration such as "90m", or a number of seconds.
func ParseTTL(s string) (time.Duration, error) {
	unit := ""
	if strings.Trim(s, "0123456789.") == "" {
		unit = "s"
	}
	d, err := settings.ParseDuration(s + unit)
	if err != nil || (d != 0 && d < time.Millisecond) {
		return 0, fmt.Errorf("%.40q is not a TTL; use seconds, or a duration from 1ms up such as 90m", s)
	}
	return d, nil
}

// lacksZone reports whether text is a date and time without a time zone.
func lacksZone(text string) bool {
	_, err := time.Parse(time.DateTime, strings.Replace(text, "T", " ", 1))
	return err == nil
}

// parseTime parses an RFC 3339 time, or one of the variants that databases write.
func parseTime(field, s string) (time.Time, error) {
	for _, zone := range []string{"Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " UTC"} {
		for _, layout := range []string{"2006-01-02T15:04:05", time.DateTime} {
			if t, err := time.Parse(layout+zone, s); err == nil {
				return t, nil
			}
		}
	}
	return time.Time{}, fmt.Errorf("%s is %.40q; use a time with its zone, such as 2030-01-31T12:00:00Z", field, s)
}
