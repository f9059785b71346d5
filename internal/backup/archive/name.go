package archive

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/internal/base/errs"
)

// An ObjectKind is the type of an archive object.
type ObjectKind string

const (
	// A LogSegment contains all the records that one node logged in a span of time.
	LogSegment ObjectKind = "tail"
	// A BaseBackup contains all of one owner's data for some partitions.
	BaseBackup ObjectKind = "base"
	// An IncrementalBackup makes up for a gap in an owner's log segments. It covers a set of partitions, and
	// contains all of the owner's records in them that are newer than a given timestamp.
	IncrementalBackup ObjectKind = "patch"
	// A Placement stores the topology of an epoch in which the owners of some partition changed.
	Placement ObjectKind = "placement"
	// A large upload is split into several objects. The head object holds its header, and each of the others is a
	// part.
	part ObjectKind = "part"
)

const (
	suffix           = ".kva"
	unfinishedSuffix = ".tmp"
)

// A Name is a parsed object name. A reader of the archive can tell from the names alone which uploads are
// redundant, and need not fetch their headers.
type Name struct {
	Cluster       string // the cluster ID in hexadecimal
	Kind          ObjectKind
	From, Through int64
	UID           uint64
	// Stream is an ID that a node's consecutive log segments share. It changes after a gap in the log. Names of
	// kind Placement use this field for an epoch number.
	Stream uint64
	// Random is a random ID shared by all objects of one upload.
	Random uint64
	// N has two uses. For an object of kind part, it is the object's index within its upload. For other kinds, it
	// is the size of the object's header in bytes.
	N int
}

// String returns the object's name in the bucket. The output of a compaction sorts after its inputs. A listing that
// runs concurrently with the compaction therefore sees either the inputs or the output.
func (n Name) String() string {
	return fmt.Sprintf("%s-%s-%012x-%012x-%016x-%016x-%016x-%x%s", n.Cluster, n.Kind, n.Through, n.Through-n.From, n.UID,
		n.Stream, n.Random, n.N, suffix)
}

// ParseName parses the result of Name.String.
func ParseName(s string) (n Name, ok bool) {
	fields := strings.SplitN(strings.TrimSuffix(s, suffix), "-", 9)
	if len(fields) != 8 || len(fields[0]) != 32 || !slices.Contains([]ObjectKind{LogSegment, BaseBackup, IncrementalBackup, Placement, part}, ObjectKind(fields[1])) {
		return n, false
	}
	number := func(i, bits int) uint64 {
		// A parse error is caught below, where n.String() differs from s.
		x, _ := strconv.ParseUint(fields[i], 16, bits)
		return x
	}
	n = Name{
		Cluster: fields[0],
		Kind:    ObjectKind(fields[1]),
		Through: int64(number(2, 48)),
		UID:     number(4, 64),
		Stream:  number(5, 64),
		Random:  number(6, 64),
		N:       int(number(7, 24)),
	}
	n.From = n.Through - int64(number(3, 48))
	return n, n.From >= 0 && n.String() == s
}

// partName returns the name of the object that holds the given part of the upload. The name omits the upload's end
// time and header size, which are not known yet when a part is written.
func (n Name) partName(i int) Name {
	n.Kind = part
	n.Through = n.From
	n.N = i
	return n
}

// A BadObjectError is an error that describes a missing or unusable object.
type BadObjectError struct {
	name Name
	text string
	kind error
	// missing is set if the object does not exist.
	missing bool
}

const (
	isMissing = "is missing"
	isDamaged = "is damaged, or was swapped with another"
)

func newBadObjectError(n Name, what string) *BadObjectError {
	return &BadObjectError{n, fmt.Sprintf("the object %v %s", n, what), errs.Corrupt, what == isMissing}
}

// withObjectName returns a copy of the error that is attributed to head, the object that identifies a whole upload.
// The error's text still names the object that is missing or unusable.
func (f *BadObjectError) withObjectName(head Name) *BadObjectError {
	return &BadObjectError{head, f.text, f.kind, f.missing}
}

func (f *BadObjectError) Error() string { return "kvstore: in the archive, " + f.text }
func (f *BadObjectError) Unwrap() error { return f.kind }

// TimeFromMillis converts Unix milliseconds to a time.Time. It returns the zero time for 0.
func TimeFromMillis(millis int64) time.Time {
	if millis == 0 {
		return time.Time{}
	}
	return time.UnixMilli(millis).UTC()
}

// FormatTime formats Unix milliseconds in the syntax that command-line flags accept.
func FormatTime(millis int64) string {
	if millis == 0 {
		return "no time"
	}
	return time.UnixMilli(millis).UTC().Format("2006-01-02T15:04:05.000Z")
}

// TimeToMillis converts t to Unix milliseconds. It returns 0 for the zero time, and 1 for any other time before 1970.
func TimeToMillis(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return max(t.UnixMilli(), 1)
}
