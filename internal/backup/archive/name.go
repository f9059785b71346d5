package archive

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/internal/base/errs"
)

// A Kind says what an object is.
type Kind string

const (
	// A Tail has all records that one node has logged in a span of time.
	Tail Kind = "tail"
	// A Base has all that one owner holds of some partitions.
	Base Kind = "base"
	// A Patch has what one owner holds of some partitions above a horizon. It makes up for a gap in its tails.
	Patch Kind = "patch"
	// A Placement has an epoch in which the owners of some partition have changed.
	Placement Kind = "placement"
	// A part has pages that did not fit into the head of their upload.
	part Kind = "part"
)

const suffix, unfinishedSuffix = ".kva", ".tmp"

// A Name is that of an object. It says enough to tell which heads need not be read.
type Name struct {
	Cluster       string // its id in hexadecimal
	Kind          Kind
	From, Through int64
	UID           uint64
	// Stream is the same in tails that follow each other without a gap. A Placement has its number here.
	Stream uint64
	// Random is the same in a head and its parts.
	Random uint64
	// N is the size of a head's sealed header, or the number of a part.
	N int
}

// String has a fold sort behind the tails in it, so a listing that misses those because they are deleted finds the fold.
func (n Name) String() string {
	return fmt.Sprintf("%s-%s-%012x-%012x-%016x-%016x-%016x-%x%s", n.Cluster, n.Kind, n.Through, n.Through-n.From, n.UID, n.Stream, n.Random, n.N, suffix)
}

// ParseName is the reverse of String.
func ParseName(s string) (n Name, ok bool) {
	fields := strings.SplitN(strings.TrimSuffix(s, suffix), "-", 9)
	if len(fields) != 8 || len(fields[0]) != 32 || !slices.Contains([]Kind{Tail, Base, Patch, Placement, part}, Kind(fields[1])) {
		return n, false
	}
	number := func(i, bits int) uint64 {
		x, _ := strconv.ParseUint(fields[i], 16, bits) // after an error String gives another text
		return x
	}
	n = Name{Cluster: fields[0], Kind: Kind(fields[1]), Through: int64(number(2, 48)), UID: number(4, 64), Stream: number(5, 64), Random: number(6, 64), N: int(number(7, 24))}
	n.From = n.Through - int64(number(3, 48))
	return n, n.From >= 0 && n.String() == s
}

// partName is the name of an upload's i-th part. It has nothing that is known only when the upload ends.
func (n Name) partName(i int) Name {
	n.Kind = part
	n.Through = n.From
	n.N = i
	return n
}

// A Flaw is an object that is missing or cannot be used.
type Flaw struct {
	name Name
	text string
	kind error
	// missing says that the object is not there at all.
	missing bool
}

const isMissing, isDamaged = "is missing", "is damaged, or was swapped with another"

func newDefect(n Name, what string) *Flaw {
	return &Flaw{n, fmt.Sprintf("the object %v %s", n, what), errs.Corrupt, what == isMissing}
}

// attributedTo gives the flaw of a part as that of its upload.
func (f *Flaw) attributedTo(head Name) *Flaw { return &Flaw{head, f.text, f.kind, f.missing} }

func (f *Flaw) Error() string { return "kvstore: in the archive, " + f.text }
func (f *Flaw) Unwrap() error { return f.kind }

// Time is the time of so many Unix milliseconds, or the zero time for 0.
func Time(millis int64) time.Time {
	if millis == 0 {
		return time.Time{}
	}
	return time.UnixMilli(millis).UTC()
}

// Format words a time as flags take it.
func Format(millis int64) string {
	if millis == 0 {
		return "no time"
	}
	return time.UnixMilli(millis).UTC().Format("2006-01-02T15:04:05.000Z")
}

// MillisOf is the reverse of Time. A time before 1970 is the earliest one.
func MillisOf(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return max(t.UnixMilli(), 1)
}
