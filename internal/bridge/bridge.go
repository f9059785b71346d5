// Package bridge is the way to what the root package does not export. It is all that contrib/resp and
// kvotel use of the store beyond its public names. Their modules have versions of their own, and the
// released ones must build with every later store: so a name that they use is never removed or changed,
// while the packages behind it are free to change.
package bridge

import (
	"context"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/access"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/base/socket"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/pause"
	"example.com/kvstore/internal/room"
	"example.com/kvstore/internal/secret"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/wording"
)

// A Node has the calls of a *kvstore.DB that it does not export. The type parameters stand for
// kvstore.Item and kvstore.Consistency, since the root package imports this one.
type Node[Item, Level any] interface {
	// View gives the members and the ring, or nil before the node has joined.
	View() *View
	// Step is DB.Update as a Step.
	Step(ctx context.Context, key string, step *Step, fn func(Item) ([]byte, error), level Level) error
	// ReadBase reads what a write at the level is made from, as DB.Mutate does. A key without a value is no error.
	ReadBase(ctx context.Context, key string, level Level) (Item, error)
	// Mutate is DB.MutateAndGet, but an empty value that a put has stored is of the wrong type.
	Mutate(ctx context.Context, key string, m crdt.Mutation, level Level) (Item, error)
	// Hold keeps the node's messages back until Release, so that they share writes: see transport.Mux.Hold.
	Hold()
	Release()
}

// Wrap gives what only the root package can make of a value, such as the Node of a *kvstore.DB, or else
// nil. The root package sets it. Call it through the functions of this package, which know the types.
var Wrap func(value any) any

// NodeOf gives the Node of a *kvstore.DB.
func NodeOf[Item, Level any](db any) Node[Item, Level] { return Wrap(db).(Node[Item, Level]) }

// These types are documented where they are defined.
type (
	View         = cluster.View
	Step         = coord.Step
	Budget       = room.Budget
	Claim        = room.Claim
	PauseWatch   = pause.Watch
	Judge        = access.Judge
	Caller       = access.Caller
	Origin       = access.Origin
	Class        = access.Class
	Courtesy     = run.Courtesy
	SocketWriter = socket.Writer
)

// The classes of operations are documented in package access.
const (
	ClassOpen      = access.Open
	ClassStatus    = access.Status
	ClassRead      = access.Read
	ClassWrite     = access.Write
	ClassReadWrite = access.ReadWrite
	ClassList      = access.List
	ClassAdmin     = access.Admin
)

// JudgeOf gives the Judge of a *kvstore.DB, or of a store that embeds or observes one. That of any other
// store has no grants.
func JudgeOf(store any) *Judge {
	if node, ok := Wrap(Observed(store)).(interface{ Judge() *Judge }); ok {
		return node.Judge()
	}
	return access.None()
}

// An Observer is embedded by a store that passes each call to Store unchanged. Those who treat a node in
// a way of its own then do the same for the observer: a gateway must not lose the node's grants.
type Observer struct{ Store any }

func (o Observer) observed() any { return o.Store }

// Observed gives the store behind any Observers.
func Observed(store any) any {
	if o, ok := store.(interface{ observed() any }); ok {
		return Observed(o.observed())
	}
	return store
}

// Intercept gives a kvstore.Counter, Set or Map like handle, whose calls go to what via makes of the
// handle's kvstore.Mutator.
func Intercept[Handle, Mutator any](handle Handle, via func(Mutator) Mutator) Handle {
	by := Wrap(&handle).(*Mutator)
	*by = via(*by)
	return handle
}

// StatesOnly gives a kvstore.ScanOption for the scans of a *kvstore.DB. It is like kvstore.KeysOnly, but counters,
// sets and maps keep their values. Of any other value only the first byte is left.
func StatesOnly[ScanOption any]() ScanOption { return Wrap(new(ScanOption)).(ScanOption) }

// These errors and functions are documented where they are defined.
var (
	ErrNoBallot = coord.ErrNoBallot
	ErrFull     = room.ErrFull
	ErrLate     = pause.ErrLate
	ErrDenied   = access.ErrDenied

	NewBudget       = room.NewBudget
	NewPauseWatch   = pause.NewWatch
	NewSocketReader = socket.NewReader
	NewSocketWriter = socket.NewWriter
	Late            = pause.Late
	SecretMatches   = secret.Matches
	PlainVersion    = coord.PlainVersion
	HorizonDot      = store.HorizonDot
	WordingOf       = wording.Of
)
