package bridge

import (
	"time"

	"example.com/kvstore/replica"
)

// A DB exposes the internals of a *kvstore.DB. Its dynamic type also implements Node[kvstore.Item, kvstore.Consistency].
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
	// StatusAdvice implements AdviceBeyondFields for a *kvstore.Status.
	StatusAdvice func(status any) string
	// RecordToItem implements ItemOf. item is always a kvstore.Item, even if err is not nil.
	RecordToItem func(r *replica.KeyRecord, at time.Time) (item any, err error)
	// MutatorField returns a pointer to the kvstore.Mutator inside a *kvstore.Counter, *kvstore.Set or *kvstore.Map.
	MutatorField func(handle any) (mutator any)
	// StatesOnlyOption is the kvstore.ScanOption that StatesOnly returns.
	StatesOnlyOption any
)
