package kvtest

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// An answerModel lists the answers that a read of one element or field may give. It has one writer, whose writes are
// atomic and happen in order, except that one with an unknown outcome may take effect at any later time.
type answerModel struct {
	acknowledged string
	unknown      []string
}

func (m *answerModel) write(value string, err error) {
	switch kvstore.OutcomeOf(err) {
	case kvstore.Applied:
		m.acknowledged = value
	case kvstore.Unknown:
		m.unknown = append(m.unknown, value)
	}
}

func (m *answerModel) allows(answer string) bool {
	return answer == m.acknowledged || slices.Contains(m.unknown, answer)
}

// A part is an element or a field of which a client can read the value alone.
type part struct {
	kind string
	// initial is the answer before the first write.
	initial string
	// write changes the part, and returns the answer that reads must then give.
	write func(ctx context.Context, name string, step int) (string, error)
	read  func(ctx context.Context, name string) (string, error)
}

func elementOf(kind string, set kvstore.Set) part {
	return part{
		kind:    kind,
		initial: "false",
		write: func(ctx context.Context, name string, step int) (string, error) {
			if step%2 == 1 {
				return "false", set.Remove(ctx, name)
			}
			return "true", set.Add(ctx, name)
		},
		read: func(ctx context.Context, name string) (string, error) {
			found, err := set.Contains(ctx, name)
			return fmt.Sprint(found), err
		},
	}
}

func registerOf(m kvstore.Map) part {
	return part{
		kind:    "register",
		initial: "[]",
		write: func(ctx context.Context, name string, step int) (string, error) {
			if step%3 == 2 {
				return "[]", m.RemoveRegister(ctx, name)
			}
			value := fmt.Sprint(name, " at step ", step)
			return "[" + value + "]", m.Register(name).Put(ctx, []byte(value))
		},
		read: func(ctx context.Context, name string) (string, error) {
			values, err := m.Register(name).Values(ctx)
			return fmt.Sprintf("%s", values), err
		},
	}
}

// counterOf adds to each counter only until the outcome is unknown, because the model cannot predict later sums.
func counterOf(t testing.TB, m kvstore.Map) part {
	sums := map[string]int64{}
	uncertain := map[string]bool{}
	return part{
		kind:    "counter",
		initial: "0",
		write: func(ctx context.Context, name string, step int) (string, error) {
			if uncertain[name] {
				return "", kvstore.ErrInvalid
			}
			delta := int64(step + 1)
			want := sums[name] + delta
			got, err := m.Counter(name).AddAndGet(ctx, delta)
			if err == nil {
				assert.Equal(t, want, got, name)
				sums[name] = want
			}
			uncertain[name] = kvstore.OutcomeOf(err) == kvstore.Unknown
			return fmt.Sprint(want), err
		},
		read: func(ctx context.Context, name string) (string, error) {
			sum, err := m.Counter(name).Value(ctx)
			return fmt.Sprint(sum), err
		},
	}
}

// The history holds only whole values, so Check cannot verify the reads for which a node sends a part of one.
func TestClientReadsElementsAndFieldsDuringFaults(t *testing.T) {
	Seeds(t, 2, func(t *testing.T, seed uint64) {
		Run(t, seed, nil, func(c *Cluster) {
			c.Ready()
			ctx := c.T.Context()
			cl := c.Client(nil)
			m := cl.Map("map")
			// A node sends a small map whole, and also one that has few fields if a set is asked for.
			for i := range 32 {
				require.NoError(c.T, m.Put(ctx, fmt.Sprint("padding ", i), []byte(strings.Repeat("x", 200))))
			}

			var stop atomic.Bool
			var callers sync.WaitGroup
			parts := []part{elementOf("element", cl.Set("set")), elementOf("element in a map", m.Set("set")), registerOf(m), counterOf(c.T, m)}
			for i, p := range parts {
				callers.Go(func() {
					checkPart(c.T, p, rand.New(rand.NewPCG(seed, uint64(i))), &stop)
				})
			}
			c.Storm(10 * time.Second)
			stop.Store(true)
			callers.Wait()
			require.NotEmpty(c.T, c.Faults())
			c.Check()
		})
	})
}

// checkPart writes and reads a few parts of one kind until stop is set, and compares each answer with its model.
func checkPart(t testing.TB, p part, random *rand.Rand, stop *atomic.Bool) {
	models := make([]answerModel, 4)
	writes := make([]int, len(models))
	for i := range models {
		models[i].acknowledged = p.initial
	}
	answers := map[string]bool{}
	for !stop.Load() {
		time.Sleep(50 * time.Millisecond)
		i := random.IntN(len(models))
		name := fmt.Sprint(p.kind, " ", i)
		if random.IntN(2) == 0 {
			models[i].write(p.write(t.Context(), name, writes[i]))
			writes[i]++
			continue
		}
		answer, err := p.read(t.Context(), name)
		if err != nil {
			assert.True(t, kvstore.Retryable(err), "%s: %v", name, err)
			continue
		}
		assert.True(t, models[i].allows(answer), "%s is %s, but the model is %+v", name, answer, models[i])
		answers[answer] = true
	}
	assert.Greater(t, len(answers), 1, "the reads of kind %s saw no change", p.kind)
}
