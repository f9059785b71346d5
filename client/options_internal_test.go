package client

import (
	"context"
	"errors"
	"maps"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// An optionRoute is a place where the options of a write are copied field by field.
type optionRoute struct {
	name string
	// send returns the options that arrive, or ErrInvalid if the route refuses them.
	send func(coord.Options) (coord.Options, error)
	// omitted gives the reason for each field that the route need not carry.
	omitted map[string]string
}

const (
	becomesTTL       = "it is converted to a TTL, because the clocks of processes differ"
	isOwnCall        = "it is a call, not a public option"
	isNeverForwarded = "it makes the write strong, and strong writes are not forwarded"
	isResolvedFirst  = "the first node reads the key, and forwards the expiry that it has found"
)

var optionRoutes = []optionRoute{
	{"CallOf", sendThroughCallOf, map[string]string{"Expires": becomesTTL, "Touch": isOwnCall}},
	{"buildMutation", sendWithMutation, map[string]string{
		"Expires": becomesTTL,
		"Touch":   isOwnCall,
		"KeepTTL": "a change without a TTL keeps the expiry anyway",
	}},
	{"client.newRequestEntry", sendThroughNewRequest, map[string]string{"Expires": becomesTTL, "Touch": isOwnCall}},
	{"wire.RequestEntry", sendOverWire, map[string]string{"Expires": becomesTTL}},
	{"ToForwardRequest and ParseForwardedWrite of a causal write", forwardWrite(true), map[string]string{
		"Expires":     becomesTTL,
		"Replaces":    "it only tells the first node that a delete need not read the key to fill Seen",
		"IfAbsent":    isNeverForwarded,
		"IfUnchanged": isNeverForwarded,
		"Touch":       isNeverForwarded,
		"KeepTTL":     isResolvedFirst,
	}},
	{"ToForwardRequest and ParseForwardedWrite of a plain write", forwardWrite(false), map[string]string{
		"Expires":     becomesTTL,
		"Replaces":    "it makes the write causal",
		"Seen":        "only causal and strong writes have it",
		"IfAbsent":    isNeverForwarded,
		"IfUnchanged": isNeverForwarded,
		"Touch":       isNeverForwarded,
		"KeepTTL":     isResolvedFirst,
	}},
}

// TestNoRouteDropsAnOption sets each field of coord.Options and sends it over each route. The field must arrive, be
// refused, or be listed with a reason.
func TestNoRouteDropsAnOption(t *testing.T) {
	for _, route := range optionRoutes {
		unusedReasons := maps.Clone(route.omitted)
		for field := range reflect.TypeFor[coord.Options]().Fields() {
			if !route.drops(t, field) {
				continue
			}
			if route.omitted[field.Name] == "" {
				t.Errorf("the route through %s drops Options.%s; carry it, refuse it, or give a reason in optionRoutes", route.name, field.Name)
			}
			delete(unusedReasons, field.Name)
		}
		for name := range unusedReasons {
			t.Errorf("the route through %s no longer drops Options.%s; remove the reason from optionRoutes", route.name, name)
		}
	}
}

// drops reports whether the route accepts the field, but does not deliver its value.
func (r optionRoute) drops(t *testing.T, field reflect.StructField) bool {
	require.True(t, field.IsExported(), "no route outside package coord can carry Options.%s; export it", field.Name)
	samples := []coord.Options{{}}
	if field.Name == "Seen" {
		// Seen has a meaning only together with one of these options.
		samples = []coord.Options{{Replaces: true}, {IfUnchanged: true}}
	}
	for _, sample := range samples {
		sent := reflect.ValueOf(&sample).Elem().FieldByIndex(field.Index)
		setNonzero(t, sent)
		got, err := r.send(sample)
		if errors.Is(err, kvstore.ErrInvalid) {
			continue
		}
		require.NoError(t, err, "Options.%s through %s", field.Name, r.name)
		arrived := reflect.ValueOf(got).FieldByIndex(field.Index)
		if !reflect.DeepEqual(sent.Interface(), arrived.Interface()) {
			return true
		}
	}
	return false
}

func setNonzero(t *testing.T, v reflect.Value) {
	switch {
	case v.Type() == reflect.TypeFor[vclock.Version]():
		v.Set(reflect.ValueOf(vclock.Version{Own: vclock.Dot{Stamp: 5, Actor: 7}}))
	case v.Type() == reflect.TypeFor[time.Duration]():
		v.SetInt(int64(time.Minute))
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString("text")
	case v.CanInt():
		v.SetInt(3)
	case v.CanUint():
		v.SetUint(3)
	default:
		t.Fatalf("setNonzero needs a case for the type %v", v.Type())
	}
}

// publicOptions returns the options with which a caller asks for o.
func publicOptions(o coord.Options) []kvstore.PutOption {
	opts := []kvstore.PutOption{kvstore.Consistency(o.Level)}
	addIf := func(isSet bool, option kvstore.PutOption) {
		if isSet {
			opts = append(opts, option)
		}
	}
	addIf(o.TTL != 0, kvstore.TTL(o.TTL))
	addIf(o.Expires != 0, kvstore.ExpiresAt(time.UnixMilli(o.Expires)))
	addIf(o.Sloppy, kvstore.Sloppy)
	addIf(o.Replaces, kvstore.Replaces(kvstore.VersionOf(o.Seen)))
	addIf(o.IfAbsent, kvstore.IfAbsent)
	addIf(o.IfUnchanged, kvstore.IfUnchanged(kvstore.VersionOf(o.Seen)))
	addIf(o.KeepTTL, kvstore.KeepTTL)
	return opts
}

// sendThroughCallOf reads each option from the field of kvstore.Call that has the same name.
func sendThroughCallOf(o coord.Options) (got coord.Options, err error) {
	call, err := kvstore.CallOf(publicOptions(o))
	for field, option := range reflect.ValueOf(&got).Elem().Fields() {
		parsed := reflect.ValueOf(call).FieldByName(field.Name)
		if !parsed.IsValid() || parsed.IsZero() {
			continue
		}
		if version, ok := parsed.Interface().(*kvstore.Version); ok {
			option.SetBool(true)
			got.Seen = version.Clock()
		} else {
			option.Set(parsed.Convert(field.Type))
		}
	}
	return got, err
}

// A mutationRecorder keeps the options of the last change that it has received.
type mutationRecorder struct {
	kvstore.Mutator
	got coord.Options
}

func (r *mutationRecorder) Mutate(_ context.Context, _ string, m crdt.Mutation, level kvstore.Consistency) error {
	r.got = coord.Options{Level: coord.Level(level), TTL: m.TTL}
	return nil
}

func sendWithMutation(o coord.Options) (coord.Options, error) {
	var opts []kvstore.CounterOption
	for _, option := range publicOptions(o) {
		opts = append(opts, option)
	}
	var recorder mutationRecorder
	err := kvstore.MergeableBy(&recorder).Counter("key").Add(context.Background(), 1, opts...)
	return recorder.got, err
}

func sendThroughNewRequest(o coord.Options) (coord.Options, error) {
	q, err := newRequest(wire.Write, "key", nil, publicOptions(o), kvstore.Default)
	return q.Options, err
}

func sendOverWire(o coord.Options) (coord.Options, error) {
	sent := wire.Request{RequestEntry: wire.RequestEntry{Key: "key", Options: o}}
	got, err := wire.DecodeRequest(wire.Write, sent.Append(nil))
	return got.Options, err
}

func forwardWrite(causal bool) func(coord.Options) (coord.Options, error) {
	return func(o coord.Options) (coord.Options, error) {
		sent := coord.Write{Op: coord.OpPut, Key: "key", Options: o, Causal: causal}
		message, err := sent.ToForwardRequest().AppendHead(nil)
		if err != nil {
			return coord.Options{}, err
		}
		q, err := replica.DecodeForward(message)
		if err != nil {
			return coord.Options{}, err
		}
		got, err := coord.ParseForwardedWrite(&q)
		return got.Options, err
	}
}
