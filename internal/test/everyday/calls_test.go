//go:build system || invariants

package everyday

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lock"
	"example.com/kvstore/typed"
)

// A call draws its arguments and returns its result, or nil if it has none.
type call struct {
	name string
	run  func(*step) (any, error)
}

func (c call) String() string { return c.name }

// A theme lists the calls that suit one type of value.
var themes = [][]call{valueCalls, valueCalls, counterCalls, setCalls, mapCalls}

var valueCalls = []call{
	{"Get", func(s *step) (any, error) {
		it, err := s.db.Get(s.ctx, s.key, s.level())
		return s.describeItem(it), err
	}},
	{"Put", func(s *step) (any, error) {
		_, err := s.db.Put(s.ctx, s.key, s.value(), s.putOptions()...)
		return nil, err
	}},
	{"PutIfAbsent", func(s *step) (any, error) {
		_, err := s.db.Put(s.ctx, s.key, s.value(), append(s.putOptions(), kvstore.IfAbsent)...)
		return nil, err
	}},
	{"PutIfUnchanged", func(s *step) (any, error) {
		_, err := s.db.Put(s.ctx, s.key, s.value(), append(s.putOptions(), kvstore.IfUnchanged(s.version()))...)
		return nil, err
	}},
	{"PutReplacing", func(s *step) (any, error) {
		_, err := s.db.Put(s.ctx, s.key, s.value(), append(s.putOptions(), kvstore.Replaces(s.version()))...)
		return nil, err
	}},
	{"Delete", func(s *step) (any, error) {
		return nil, s.db.Delete(s.ctx, s.key, s.level())
	}},
	{"DeleteIfUnchanged", func(s *step) (any, error) {
		return nil, s.db.Delete(s.ctx, s.key, kvstore.IfUnchanged(s.version()))
	}},
	{"DeleteAll", func(s *step) (any, error) {
		return nil, s.group.DeleteAll(s.ctx, s.db)
	}},
	{"Touch", func(s *step) (any, error) {
		return nil, s.db.Touch(s.ctx, s.key, s.ttl())
	}},
	{"typed.Update", func(s *step) (any, error) {
		n, err := typed.New[int](s.db, nil).Update(s.ctx, "typed/"+string(s.group), func(n *int) error {
			*n++
			return nil
		}, s.putOptions()...)
		return n, err
	}},
	{"Update", (*step).update},
	{"GetMany", (*step).getMany},
	{"Apply", (*step).apply},
	{"Scan", (*step).scan},
	{"Watch", (*step).watch},
	{"lock.Try", (*step).tryLockTwice},
}

var counterCalls = []call{
	{"Counter.Add", func(s *step) (any, error) {
		return nil, s.db.Counter(s.key).Add(s.ctx, s.delta(), s.counterOptions()...)
	}},
	{"Counter.AddAndGet", func(s *step) (any, error) {
		return s.db.Counter(s.key).AddAndGet(s.ctx, s.delta(), s.counterOptions()...)
	}},
	{"Counter.Value", func(s *step) (any, error) {
		return s.db.Counter(s.key).Value(s.ctx, s.level())
	}},
}

var setCalls = []call{
	{"Set.Add", func(s *step) (any, error) {
		return nil, s.db.Set(s.key).Add(s.ctx, s.name(), s.changeOptions()...)
	}},
	{"Set.Remove", func(s *step) (any, error) {
		return nil, s.db.Set(s.key).Remove(s.ctx, s.name(), s.changeOptions()...)
	}},
	{"Set.Update", func(s *step) (any, error) {
		return nil, s.db.Set(s.key).Update(s.ctx, []string{s.name()}, []string{s.name()}, s.changeOptions()...)
	}},
	{"Set.Contains", func(s *step) (any, error) {
		return s.db.Set(s.key).Contains(s.ctx, s.name(), s.level())
	}},
}

var mapCalls = []call{
	{"Map.Counter.AddAndGet", func(s *step) (any, error) {
		return s.db.Map(s.key).Counter(s.name()).AddAndGet(s.ctx, s.delta(), s.counterOptions()...)
	}},
	{"Map.Counter.Value", func(s *step) (any, error) {
		return s.db.Map(s.key).Counter(s.name()).Value(s.ctx, s.level())
	}},
	{"Map.Register.Put", func(s *step) (any, error) {
		return nil, s.db.Map(s.key).Register(s.name()).Put(s.ctx, []byte(argument(s, "", "7", "text")), s.changeOptions()...)
	}},
	{"Map.Register.Value", func(s *step) (any, error) {
		value, err := s.db.Map(s.key).Register(s.name()).Value(s.ctx, s.level())
		return string(value), err
	}},
	{"Map.Set.Add", func(s *step) (any, error) {
		return nil, s.db.Map(s.key).Set(s.name()).Add(s.ctx, s.name(), s.changeOptions()...)
	}},
	{"Map.Set.Remove", func(s *step) (any, error) {
		return nil, s.db.Map(s.key).Set(s.name()).Remove(s.ctx, s.name(), s.changeOptions()...)
	}},
	{"Map.RemoveCounter", func(s *step) (any, error) {
		return nil, s.db.Map(s.key).RemoveCounter(s.ctx, s.name(), s.changeOptions()...)
	}},
	{"Map.RemoveRegister", func(s *step) (any, error) {
		return nil, s.db.Map(s.key).RemoveRegister(s.ctx, s.name(), s.changeOptions()...)
	}},
	{"Map.RemoveSet", func(s *step) (any, error) {
		return nil, s.db.Map(s.key).RemoveSet(s.ctx, s.name(), s.changeOptions()...)
	}},
}

func (s *step) update() (any, error) {
	value := s.value()
	decision := map[string]error{"delete": kvstore.DeleteKey, "decline": errDeclined}[argument(s, "write", "write", "delete", "decline")]
	var seen string
	it, err := s.db.Update(s.ctx, s.key, func(it kvstore.Item) ([]byte, error) {
		seen = s.describeItem(it)
		return value, decision
	}, s.putOptions()...)
	return seen + " to " + s.describeItem(it), err
}

func (s *step) getMany() (any, error) {
	items, err := s.db.GetMany(s.ctx, []string{s.key, s.neighbour, s.key}, s.level())
	var described []string
	for _, it := range items {
		described = append(described, s.describeItem(it))
	}
	return described, err
}

func (s *step) apply() (any, error) {
	var batch kvstore.Batch
	for _, key := range []string{s.key, s.neighbour} {
		if argument(s, "put", "put", "delete") == "put" {
			batch.Put(key, s.value(), s.expiry()...)
		} else {
			batch.Delete(key)
		}
	}
	return nil, s.db.Apply(s.ctx, &batch, s.level())
}

func (s *step) scan() (any, error) {
	options := []kvstore.ScanOption{s.selector, s.level()}
	if argument(s, "values", "KeysOnly") == "KeysOnly" {
		options = append(options, kvstore.KeysOnly)
	}
	var described []string
	for it, err := range s.db.Scan(s.ctx, options...) {
		if err != nil {
			return nil, err
		}
		described = append(described, it.Name()+"="+s.describeItem(it))
	}
	return described, nil
}

// watch returns the initial state that a watch reports.
func (s *step) watch() (any, error) {
	var described []string
	for event, err := range s.db.Watch(s.ctx, kvstore.Key(s.key)) {
		if err != nil {
			return nil, err
		}
		if event.Kind == kvstore.CaughtUp {
			break
		}
		described = append(described, s.describeItem(event.Item))
	}
	return slices.Compact(described), nil
}

func (s *step) tryLockTwice() (any, error) {
	name := "locks/" + string(s.group)
	held, err := lock.Try(s.ctx, s.db, name, lockTTL)
	if err != nil {
		return nil, err
	}
	_, err = lock.Try(s.ctx, s.db, name, lockTTL)
	return describeAnswer(nil, err), held.Release(context.WithoutCancel(s.ctx))
}

// argument draws one of the choices, and records it for the description of the call.
func argument[T any](s *step, choices ...T) T {
	choice := oneOf(s.random, choices...)
	s.arguments = append(s.arguments, fmt.Sprint(choice))
	return choice
}

func (s *step) name() string { return argument(s, "x", "x", "y") }

func (s *step) delta() int64 { return argument[int64](s, 1, 1, -1, 0, 40, math.MaxInt64) }

func (s *step) version() kvstore.Version { return s.versions[argument(s, 0, 0, 1)] }

func (s *step) ttl() time.Duration {
	return argument(s, tick/2, tick+tick/2, 4*tick+tick/2, 100*tick+tick/2)
}

func (s *step) value() []byte {
	value := []byte(argument(s, "", "7", "one", "two", "large"))
	if string(value) == "large" {
		return bytes.Repeat(value, 2000)
	}
	return value
}

func (s *step) level() kvstore.Consistency {
	if s.defaultLevel || s.random.IntN(3) > 0 {
		return kvstore.Default
	}
	return argument(s, kvstore.One, kvstore.Quorum, kvstore.All, kvstore.Strong)
}

func (s *step) expiry() []kvstore.PutOption {
	if s.random.IntN(2) == 0 {
		return nil
	}
	switch argument(s, "TTL", "TTL", "ExpiresAt", "KeepTTL") {
	case "TTL":
		return []kvstore.PutOption{kvstore.TTL(s.ttl())}
	case "ExpiresAt":
		return []kvstore.PutOption{kvstore.ExpiresAt(time.Now().Add(s.ttl()))}
	}
	return []kvstore.PutOption{kvstore.KeepTTL}
}

func (s *step) putOptions() []kvstore.PutOption { return append(s.expiry(), s.level()) }

func (s *step) changeOptions() (options []kvstore.ChangeOption) {
	if s.random.IntN(6) == 0 {
		s.arguments = append(s.arguments, "TTLIfNone")
		return []kvstore.ChangeOption{kvstore.TTLIfNone(s.ttl())}
	}
	for _, option := range s.putOptions() {
		options = append(options, option)
	}
	return options
}

func (s *step) counterOptions() (options []kvstore.CounterOption) {
	for _, option := range s.changeOptions() {
		options = append(options, option)
	}
	if s.random.IntN(3) == 0 {
		options = append(options, argument[kvstore.RequestID](s, "request-1", "request-2"))
	}
	return options
}
