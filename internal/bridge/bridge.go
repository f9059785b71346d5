// Package bridge gives other packages access to what the root package does not export. Apart from the public API,
// contrib/resp and kvotel use only this package. Those modules are versioned separately, and their releases must
// build with every later version of the store. A name that they use is therefore never removed or changed, while
// the packages behind it are free to change.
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

// A Node exposes internal operations of a *kvstore.DB. The type parameters stand for kvstore.Item and
// kvstore.Consistency, which cannot be named here because the root package imports this one.
type Node[Item, Level any] interface {
	// View returns the current members and ring, or nil before the node has joined a cluster.
	View() *View
	// Step is a read-modify-write like DB.Update, but always uses Paxos. fn may set the new value's expiry time
	// through the step argument.
	Step(ctx context.Context, key string, step *Step, fn func(Item) ([]byte, error), level Level) error
	// ReadBase reads the item that a write at the given level would modify, as DB.Mutate does. A missing value is
	// not an error.
	ReadBase(ctx context.Context, key string, level Level) (Item, error)
	// Mutate is like DB.MutateAndGet, but treats an empty value stored by a put as having the wrong type.
	Mutate(ctx context.Context, key string, m crdt.Mutation, level Level) (Item, error)
	// Hold delays the node's outgoing messages until Release, so that they share socket writes. See
	// transport.Mux.Hold.
	Hold()
	Release()
}

// NodeOf returns the internal operations of db, which must be a *kvstore.DB.
func NodeOf[Item, Level any](db any) Node[Item, Level] { return UnwrapDB(db).(Node[Item, Level]) }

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

// JudgeOf returns the access control of a *kvstore.DB, or of a store that embeds one or wraps one with an Observer.
// For any other store it returns a Judge without grants.
func JudgeOf(store any) *Judge {
	if db := UnwrapDB(Observed(store)); db != nil {
		return db.Judge()
	}
	return access.NewWithoutGrants()
}

// An Observer is embedded in a wrapper, such as a tracer, that passes every call to Store unchanged. Code that
// treats a *kvstore.DB specially can then see through the wrapper. For example, a gateway must still enforce the
// node's grants.
type Observer struct{ Store any }

func (o Observer) observed() any { return o.Store }

// Observed unwraps any Observers and returns the underlying store.
func Observed(store any) any {
	if o, ok := store.(interface{ observed() any }); ok {
		return Observed(o.observed())
	}
	return store
}

// Intercept returns a copy of a kvstore.Counter, Set or Map that sends its calls through a wrapper. The function
// via creates that wrapper from the handle's kvstore.Mutator.
func Intercept[Handle, Mutator any](handle Handle, wrap func(Mutator) Mutator) Handle {
	mutator := MutatorField(&handle).(*Mutator)
	*mutator = wrap(*mutator)
	return handle
}

// StatesOnly returns a kvstore.ScanOption for scans of a *kvstore.DB. It is like kvstore.KeysOnly, but counters,
// sets and maps keep their values. Other values are truncated to their first byte.
func StatesOnly[ScanOption any]() ScanOption { return StatesOnlyOption.(ScanOption) }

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
