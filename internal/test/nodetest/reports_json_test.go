//go:build system || invariants

package nodetest

import (
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// reportTypes returns the structs that the methods of a node and a client return or yield, the reports of package
// backup, and all structs within them.
func reportTypes() (all []reflect.Type) {
	// These types are data or handles, and no reports.
	others := []string{"kvstore.Item", "kvstore.Event", "kvstore.Page", "kvstore.Counter", "kvstore.Set", "kvstore.Map",
		"client.Node", "ring.Ring"}
	var add func(reflect.Type)
	add = func(t reflect.Type) {
		switch t.Kind() {
		case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
			add(t.Elem())
		case reflect.Func:
			for in := range t.Ins() {
				add(in)
			}
		case reflect.Struct:
			if slices.Contains(others, t.String()) || slices.Contains(all, t) {
				return
			}
			all = append(all, t)
			for f := range t.Fields() {
				if isEncoded(f) {
					add(f.Type)
				}
			}
		}
	}
	for _, source := range []any{new(kvstore.DB), new(client.Client)} {
		for m := range reflect.TypeOf(source).Methods() {
			for out := range m.Type.Outs() {
				add(out)
			}
		}
	}
	for _, r := range []any{backup.Set{}, backup.Contents{}, backup.Comparison{}, backup.Undone{}, kvstore.CompactProgress{}} {
		add(reflect.TypeOf(r))
	}
	return all
}

func isEncoded(f reflect.StructField) bool { return f.IsExported() && f.Tag.Get("json") != "-" }

// fill makes every encoded field within v nonzero, so that no nil or omitted field hides its type.
func fill(t *testing.T, v reflect.Value) {
	switch kind := v.Kind(); {
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Unix(1e9, 1).UTC()))
	case v.Type() == reflect.TypeFor[error]():
		v.Set(reflect.ValueOf(errors.New("an error")))
	case v.CanInt():
		v.SetInt(4)
	case v.CanUint():
		v.SetUint(4)
	case v.CanFloat():
		v.SetFloat(0.5)
	case kind == reflect.Bool:
		v.SetBool(true)
	case kind == reflect.String:
		v.SetString("text")
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(t, v.Elem())
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(t, v.Index(0))
	case kind == reflect.Array:
		for _, element := range v.Seq2() {
			fill(t, element)
		}
	case kind == reflect.Map:
		key := reflect.New(v.Type().Key()).Elem()
		fill(t, key)
		element := reflect.New(v.Type().Elem()).Elem()
		fill(t, element)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, element)
	case kind == reflect.Struct:
		for f, field := range v.Fields() {
			if isEncoded(f) {
				fill(t, field)
			}
		}
	default:
		t.Fatalf("JSON cannot represent a field of type %v", v.Type())
	}
}

// If a type fails because of a new duration or error, give it the two methods in its package's json.go.
func TestEveryReportSurvivesJSONv2(t *testing.T) {
	types := reportTypes()
	require.Contains(t, types, reflect.TypeFor[kvstore.MemberStatus]())
	require.Contains(t, types, reflect.TypeFor[kvstore.Metrics]())
	for _, typ := range types {
		t.Run(typ.String(), func(t *testing.T) {
			want := reflect.New(typ)
			fill(t, want.Elem())
			text, err := json.Marshal(want.Elem().Interface())
			require.NoError(t, err)
			got := reflect.New(typ)
			require.NoError(t, json.Unmarshal(text, got.Interface(), json.RejectUnknownMembers(true)))
			require.Equal(t, want.Interface(), got.Interface())

			// Version 1 writes an error as an empty object.
			old, err := jsonv1.Marshal(want.Interface())
			require.NoError(t, err)
			require.JSONEq(t, strings.ReplaceAll(string(text), `"an error"`, "{}"), string(old))
		})
	}
}

func TestReportsOfAClusterEncodeWithJSONv2(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		db := c.Node(0).DB()
		db.MeasureLatencies()
		c.Crash(2)
		_, err := db.Put(ctx, "\xff", []byte("v"))
		require.NoError(c.T, err)
		time.Sleep(time.Minute)
		status, err := db.Status(ctx)
		require.NoError(c.T, err)
		loads, err := db.Loads(ctx, time.Second)
		require.NoError(c.T, err)
		explanation, err := db.Explain(ctx, "\xff")
		require.NoError(c.T, err)
		for _, r := range []any{status, db.Metrics(), loads, explanation} {
			text, err := json.Marshal(r, jsontext.Multiline(true))
			require.NoError(c.T, err)
			require.NoError(c.T, json.Unmarshal(text, reflect.New(reflect.TypeOf(r)).Interface()))
		}
	})
}

// An embedded report promotes its methods, which must not take over the encoding of the outer struct.
func TestJSONv1EncodesEmbeddedReportsAsPlainStructs(t *testing.T) {
	type labelled struct {
		kvstore.ReplicaError
		Label string
	}
	want := labelled{kvstore.ReplicaError{Node: "n", Took: time.Second}, "mine"}
	text, err := jsonv1.Marshal(want)
	require.NoError(t, err)
	require.Equal(t, `{"Node":"n","Err":null,"Took":1000000000,"Label":"mine"}`, string(text))
	var got labelled
	require.NoError(t, jsonv1.Unmarshal(text, &got))
	require.Equal(t, want, got)

	text, err = jsonv1.Marshal(struct{ *kvstore.Progress }{})
	require.NoError(t, err)
	require.Equal(t, `{}`, string(text))

	text, err = jsonv1.Marshal(&struct {
		kvstore.ReplicaError
		*kvstore.Link
	}{ReplicaError: want.ReplicaError})
	require.NoError(t, err)
	require.Equal(t, `{"Node":"n","Err":null,"Took":1000000000}`, string(text))
}

func TestJSONv2KeepsTheCallersFormatOfDurations(t *testing.T) {
	asText := json.MarshalFunc(func(d time.Duration) ([]byte, error) { return json.Marshal(d.String()) })
	text, err := json.Marshal(kvstore.Status{HintAge: time.Minute}, json.WithMarshalers(asText))
	require.NoError(t, err)
	require.Contains(t, string(text), `"HintAge":"1m0s"`)
}
