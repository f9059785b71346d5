// Package bridge is all that contrib/resp uses of the store beyond its public names. That module has
// versions of its own, and its released ones must build with every later store: so a name here is never
// removed or changed, while the packages behind it are free to change.
package bridge

import (
	"context"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/access"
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
}

// Wrap gives the Node of a *kvstore.DB. The root package sets it.
var Wrap func(db any) any

// NodeOf gives the Node of a *kvstore.DB.
func NodeOf[Item, Level any](db any) Node[Item, Level] { return Wrap(db).(Node[Item, Level]) }

// These types are documented where they are defined.
type (
	View       = cluster.View
	Step       = coord.Step
	Budget     = room.Budget
	Claim      = room.Claim
	PauseWatch = pause.Watch
	Judge      = access.Judge
	Caller     = access.Caller
	Origin     = access.Origin
	Class      = access.Class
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

// JudgeOf gives the Judge of a *kvstore.DB.
func JudgeOf(db any) *Judge { return access.Of(db) }

// These errors and functions are documented where they are defined.
var (
	ErrNoBallot = coord.ErrNoBallot
	ErrFull     = room.ErrFull
	ErrLate     = pause.ErrLate
	ErrDenied   = access.ErrDenied

	NewBudget     = room.NewBudget
	NewPauseWatch = pause.NewWatch
	Late          = pause.Late
	SecretMatches = secret.Matches
	PlainVersion  = coord.PlainVersion
	HorizonDot    = store.HorizonDot
	WordingOf     = wording.Of
)
