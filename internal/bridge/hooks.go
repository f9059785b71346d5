package bridge

import (
	"time"

	"example.com/kvstore/replica"
)

// A DB exposes the internals of a *kvstore.DB. NodeOf offers further operations by asserting a DB to
// Node[kvstore.Item, kvstore.Consistency], which every DB must therefore implement.
type DB interface {
	Member() Member
	Judge() *Judge
}

// The root package sets these variables in its init function, and only this package reads them. Each "any" stands for a
// type of the root package, which this package cannot import.
var (
	// UnwrapDB returns the internals of a *kvstore.DB or of a type that embeds one. It returns nil for any other store.
	UnwrapDB func(store any) DB
	// UnwrapOptions returns setters for the unexported fields of a *kvstore.Options.
	UnwrapOptions func(options any) Options
	// StatusAdvice returns the advice for operators in a *kvstore.Status, without the parts that repeat the
	// status's other fields.
	StatusAdvice func(status any) string
	// RecordToItem converts a stored record to a kvstore.Item, evaluating expiry at the given time. item has that
	// type even if err is not nil.
	RecordToItem func(r *replica.KeyRecord, at time.Time) (item any, err error)
	// MutatorField returns a pointer to the kvstore.Mutator inside a *kvstore.Counter, *kvstore.Set or *kvstore.Map.
	MutatorField func(handle any) (mutator any)
	// StatesOnlyOption is the kvstore.ScanOption that makes a scan return full values only for CRDTs.
	StatesOnlyOption any
)
