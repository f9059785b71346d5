package sim

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

var ctx = context.Background()

// PutTestValue writes a test value derived from key and id, and fails the test on an error. It uses the node's
// default consistency level.
func PutTestValue(c *kvtest.Cluster, node int, key string, id int) kvstore.Version {
	c.T.Helper()
	v, err := c.Node(node).Put(ctx, key, check.NewTestValue(key, id, 80))
	require.NoError(c.T, err)
	return v
}

// RequireTestValue reads key with the given options, and asserts that the key has the value that PutTestValue wrote
// for id.
func RequireTestValue(c *kvtest.Cluster, node int, key string, id int, opts ...kvstore.GetOption) {
	c.T.Helper()
	it, err := c.Node(node).Get(ctx, key, opts...)
	require.NoError(c.T, err)
	require.Equal(c.T, string(check.NewTestValue(key, id, 80)), string(it.Value))
}

// Status returns the cluster status as reported by node i.
func Status(c *kvtest.Cluster, i int) kvstore.Status {
	c.T.Helper()
	s, err := c.Node(i).DB().Status(ctx)
	require.NoError(c.T, err)
	return s
}

// IDsUnsafeToStop returns the space-separated IDs of the members that must not be stopped now.
func IDsUnsafeToStop(s kvstore.Status) string {
	var names []string
	for _, m := range s.Members {
		if !m.SafeToStop {
			names = append(names, m.ID)
		}
	}
	return strings.Join(names, " ")
}

// TryAwaitReady returns the result of a node's Ready method, with a timeout of one minute.
func TryAwaitReady(c *kvtest.Cluster, node int) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return c.Node(node).DB().Ready(ctx)
}

// Repair runs DB.Repair on a node and returns the totals of its progress reports.
func Repair(c *kvtest.Cluster, node int, opts ...kvstore.RepairOption) (sum kvstore.Progress) {
	c.T.Helper()
	for p, err := range c.Node(node).DB().Repair(ctx, opts...) {
		require.NoError(c.T, err)
		require.NotEmpty(c.T, p.String())
		sum.Partitions = p.Partitions
		sum.Total = p.Total
		sum.Differed += p.Differed
		sum.Sent += p.Sent
		sum.Received += p.Received
		sum.Bytes += p.Bytes
	}
	require.Equal(c.T, sum.Total, sum.Partitions)
	return sum
}

// PutIncompressible puts the keys k0, k1 and so on, with values that do not compress.
func PutIncompressible(c *kvtest.Cluster, keys, size int, level kvstore.Consistency) {
	random := rand.NewChaCha8([32]byte{})
	for i := 0; i < keys; time.Sleep(20 * time.Millisecond) {
		var b kvstore.Batch
		for ; i < keys && b.Len() < 100; i++ {
			value := make([]byte, size)
			random.Read(value)
			b.Put(fmt.Sprint("k", i), value)
		}
		require.NoError(c.T, c.Node(0).DB().Apply(c.T.Context(), &b, level))
	}
}

// FillWithIncompressibleValues puts n random values of size bytes each. Their keys consist of name and a number.
func FillWithIncompressibleValues(t testing.TB, db *kvstore.DB, name string, n, size int, opts ...kvstore.PutOption) {
	t.Helper()
	value := make([]byte, size)
	random := rand.NewChaCha8(sha256.Sum256([]byte(name)))
	for i := range n {
		random.Read(value)
		_, err := db.Put(t.Context(), fmt.Sprint(name, i), value, opts...)
		require.NoError(t, err)
	}
}

// PutOrDeleteKeyRange writes the keys numbered in [from, to) in batches, or deletes them if put is false.
func PutOrDeleteKeyRange(t testing.TB, db *kvstore.DB, from, to int, put bool) {
	for from < to {
		var b kvstore.Batch
		for ; from < to && b.Len() < 500; from++ {
			if key := fmt.Sprint("key", from); put {
				b.Put(key, fmt.Appendf(nil, `{"id":%d,"price":%d,"stock":%d}`, from*7919, from*from%100003, from*31%997))
			} else {
				b.Delete(key)
			}
		}
		require.NoError(t, db.Apply(ctx, &b))
	}
}

// SiblingValues returns the item's value, or all its siblings with the newest first, as strings.
func SiblingValues(it kvstore.Item) []string {
	if !it.Found() {
		return nil
	}
	if it.Siblings() == nil {
		return []string{string(it.Value)}
	}
	var all []string
	for _, s := range it.Siblings() {
		all = append(all, string(s.Value))
	}
	return all
}

// ReadCounter returns the counter's value, and fails the test on an error.
func ReadCounter(t testing.TB, c kvstore.Counter, opts ...kvstore.GetOption) int64 {
	t.Helper()
	n, err := c.Value(ctx, opts...)
	require.NoError(t, err)
	return n
}

// IncrementDecimal is a callback for Update that adds one to a decimal number. A missing value counts as zero.
func IncrementDecimal(it kvstore.Item) ([]byte, error) {
	n := 0
	if it.Found() {
		var err error
		if n, err = strconv.Atoi(string(it.Value)); err != nil {
			return nil, err
		}
	}
	return strconv.AppendInt(nil, int64(n+1), 10), nil
}

// KeyOwnedBy returns a key whose owners include all the given nodes.
func KeyOwnedBy(db *kvstore.DB, nodes ...string) string {
	r := db.Ring()
	for i := 0; ; i++ {
		key := fmt.Sprint("key", i)
		owners := map[string]bool{}
		for _, o := range r.Owners(r.Partition(ring.Token(key))) {
			owners[r.Nodes()[o].ID] = true
		}
		if !slices.ContainsFunc(nodes, func(id string) bool { return !owners[id] }) {
			return key
		}
	}
}

// OwnersOf returns the node indexes of the key's owners, in the ring's order.
func OwnersOf(c *kvtest.Cluster, key string) (owners []int) {
	up := slices.IndexFunc(c.Nodes(), (*kvtest.Node).Runs)
	r := c.Node(up).DB().Ring()
	for _, i := range r.Owners(r.Partition(ring.Token(key))) {
		for _, n := range c.Nodes() {
			if n.ID() == r.Nodes()[i].ID {
				owners = append(owners, n.Index)
			}
		}
	}
	return owners
}

// OwnerIDsFunc returns a function that maps a key to the node IDs of its owners in the current ring.
func OwnerIDsFunc(c *kvtest.Cluster) (ownersOfKey func(key string) []string) {
	r := c.Running()[0].DB().Ring()
	return func(key string) (ids []string) {
		for _, x := range r.Owners(r.Partition(ring.Token(key))) {
			ids = append(ids, r.Nodes()[x].ID)
		}
		return ids
	}
}

// ActorOf returns the writer's ID (actor) from the version of a last-writer-wins write.
func ActorOf(t *testing.T, v kvstore.Version) uint64 {
	t.Helper()
	actor := v.Clock().Past.Floor.Actor
	require.NotZero(t, actor)
	return actor
}

// ErrorOfBatchOp returns the error of a batch's i-th operation. If err is not a *kvstore.BatchError, it returns err.
func ErrorOfBatchOp(err error, i int) error {
	e, ok := errors.AsType[*kvstore.BatchError](err)
	if !ok {
		return err
	}
	for _, f := range e.Failed {
		if f.Index == i {
			return f.Err
		}
	}
	return nil
}

// KeysWithSameOwners returns a generator of keys that have the same owners as key, in the same order.
func KeysWithSameOwners(c *kvtest.Cluster, key string) (next func() string) {
	owners := OwnersOf(c, key)
	i := 0
	return func() string {
		for {
			i++
			if k := fmt.Sprint("like", i); slices.Equal(owners, OwnersOf(c, k)) {
				return k
			}
		}
	}
}
