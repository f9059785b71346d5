package rediscopy

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/redis/go-redis/v9"

	"example.com/kvstore/cmd/kvctl/internal/records"
)

const (
	// chunkBytes limits the total size of the values in one pipeline. A single value may exceed it.
	chunkBytes = 4 << 20
	// minElementBytes is the minimum overhead of a set member or hash field in an encoded value.
	minElementBytes = 11
	// No portable command returns the size of a set or hash, so the first read of one reserves this much memory.
	guessedCollectionBytes = 32 << 10
	guessedElementBytes    = 64
	// maxAttempts limits how often a key is read if it keeps changing.
	maxAttempts = 32
	// ttlOfMissingKey is the TTL that Redis reports for a key or a field that does not exist.
	ttlOfMissingKey = -2
)

var errKeepsChanging = errors.New("the key kept changing while it was read; run the import again")

// readCommands maps each supported type to the commands that return a value's length and its content.
var readCommands = map[string]struct{ length, content string }{
	"string": {"strlen", "get"},
	"set":    {"scard", "smembers"},
	"hash":   {"hlen", "hgetall"},
}

// A reader converts Redis keys to records. It runs one pipeline for their types, one for their lengths, and then as
// many for their values as the memory limit requires.
type reader struct {
	redis  redis.UniversalClient
	limits Limits
	now    func() time.Time
	emit   func([]result)
	large  *Tally
	hashes hashPolicy
	// uncheckedHashes holds the hashes that wait for checkFieldExpiries.
	uncheckedHashes []uncheckedHash

	// results buffers records and refusals until flush passes them to emit.
	results []result
	// retry holds the keys that must be read again.
	retry []key
}

// A key is what the reader knows about a Redis key so far.
type key struct {
	name, kind string
	// replyBytes is the memory to reserve for the value.
	replyBytes int
	// elements is the length of a set or hash.
	elements int64
}

func (c *Client) newReader(ctx context.Context, o ReadOptions, large *Tally, emit func([]result)) *reader {
	return &reader{redis: c.redis, limits: o.Limits, now: c.Now, emit: emit, large: large, hashes: c.chooseHashPolicy(ctx, o)}
}

func (r *reader) readKeys(ctx context.Context, names []string) error {
	keys := make([]key, 0, len(names))
	for _, name := range names {
		switch k := (key{name: name}); {
		case name == "":
			r.refuse(k, errors.New("the key is empty"))
		case len(name) > r.limits.KeyBytes:
			r.refuse(k, records.ErrKeyTooLarge)
		default:
			keys = append(keys, k)
		}
	}
	for attempt := 0; attempt < maxAttempts && len(keys) > 0; attempt++ {
		if err := r.tryReadKeys(ctx, keys); err != nil {
			return err
		}
		keys = r.retry
		r.retry = nil
	}
	for _, k := range keys {
		r.refuse(k, errKeepsChanging)
	}
	r.flush()
	return nil
}

func (r *reader) tryReadKeys(ctx context.Context, keys []key) error {
	keys, err := r.readTypes(ctx, keys)
	if err == nil {
		keys, err = r.readLengths(ctx, keys)
	}
	for err == nil && len(keys) > 0 {
		n := 1
		for size := keys[0].replyBytes; n < len(keys) && size+keys[n].replyBytes <= chunkBytes; n++ {
			size += keys[n].replyBytes
		}
		err = r.readValues(ctx, keys[:n])
		r.flush()
		keys = keys[n:]
	}
	return err
}

// readTypes returns the keys that exist and have a supported type.
func (r *reader) readTypes(ctx context.Context, keys []key) ([]key, error) {
	pipe := r.redis.Pipeline()
	types := make([]*redis.StatusCmd, len(keys))
	for i, k := range keys {
		types[i] = pipe.Type(ctx, k.name)
	}
	err := execPipeline(ctx, pipe)
	kept := keys[:0]
	for i, k := range keys {
		k.kind = types[i].Val()
		switch _, supported := readCommands[k.kind]; {
		case err != nil:
			return nil, err
		case types[i].Err() != nil:
			err = r.handleError(k, types[i].Err())
		case supported:
			kept = append(kept, k)
		case k.kind != "none":
			r.refuse(k, records.UnsupportedTypeError(k.kind))
		}
	}
	return kept, err
}

// readLengths asks Redis for the length of each value, and refuses the keys whose values are certain to exceed the
// limits. It returns the keys to read, with replyBytes set.
func (r *reader) readLengths(ctx context.Context, keys []key) ([]key, error) {
	pipe := r.redis.Pipeline()
	lengths := make([]*redis.IntCmd, len(keys))
	for i, k := range keys {
		lengths[i] = redis.NewIntCmd(ctx, readCommands[k.kind].length, k.name)
		pipe.Process(ctx, lengths[i])
	}
	err := execPipeline(ctx, pipe)
	kept := keys[:0]
	limit := int64(r.limits.ValueBytes)
	for i, k := range keys {
		switch n := lengths[i].Val(); {
		case err != nil:
			return nil, err
		case lengths[i].Err() != nil:
			err = r.handleError(k, lengths[i].Err())
		case k.kind == "string" && n <= limit:
			k.replyBytes = int(n)
			kept = append(kept, k)
		case k.kind == "hash" && n > records.MaxHashFields:
			r.refuse(k, records.ErrTooManyFields)
		case n > limit/minElementBytes:
			r.refuse(k, records.ErrValueTooLarge)
		default:
			k.elements = n
			k.replyBytes = min(max(k.replyBytes, guessedCollectionBytes+int(n)*guessedElementBytes), r.maxReplyBytes())
			kept = append(kept, k)
		}
	}
	return kept, err
}

// maxReplyBytes returns the size limit for a Redis reply that holds a set or hash. The content of any larger reply
// would exceed limits.ValueBytes once encoded for kvstore.
func (r *reader) maxReplyBytes() int { return 2 * r.limits.ValueBytes }

// A keyReadCommands holds the commands that read one key.
type keyReadCommands struct {
	value redis.Cmder
	// collection receives the reply if the value is a set or hash.
	collection cappedReply
	ttl        *redis.IntCmd
}

func (r *reader) readValues(ctx context.Context, keys []key) error {
	pipe := r.redis.Pipeline()
	reads := make([]keyReadCommands, len(keys))
	for i, k := range keys {
		read := &reads[i]
		if k.kind == "string" {
			read.value = pipe.Get(ctx, k.name)
		} else {
			read.collection.limit = k.replyBytes
			read.value = redis.NewRawWriteToCmd(ctx, &read.collection, readCommands[k.kind].content, k.name)
			pipe.Process(ctx, read.value)
		}
		// Read the TTL as an integer, because it may overflow a time.Duration.
		read.ttl = redis.NewIntCmd(ctx, "pttl", k.name)
		pipe.Process(ctx, read.ttl)
	}
	sent := r.now()
	if err := execPipeline(ctx, pipe); err != nil {
		return err
	}
	for i, k := range keys {
		err := r.appendResultFromReplies(ctx, k, &reads[i], sent)
		if err := r.handleError(k, err); err != nil {
			return err
		}
	}
	return r.checkFieldExpiries(ctx)
}

// appendResultFromReplies turns the replies for k into a record or a refusal, and appends that to r.results. If the value needs
// more memory than was reserved, it adds k to r.retry instead. The TTL counts from sent, the time of the request.
// convert returns any error from Redis.
func (r *reader) appendResultFromReplies(ctx context.Context, k key, read *keyReadCommands, sent time.Time) error {
	err := cmp.Or(read.value.Err(), read.ttl.Err())
	if err != nil || read.ttl.Val() == ttlOfMissingKey {
		return err
	}
	record := records.Record{Key: k.name, Overwrites: true}
	if ttl := read.ttl.Val(); ttl >= 0 {
		record.Expires = time.Unix(sent.Unix()+ttl/1000, int64(sent.Nanosecond())+ttl%1000*1e6)
	}
	var reason error
	var elements []string
	switch size := read.collection.size; {
	case k.kind == "string":
		record.Value = read.value.(*redis.StringCmd).Val()
		if records.IsEncodedState(record.Value) {
			reason = errors.New("the string begins like one of kvstore's encoded counters, sets or maps")
		}
	case size > int64(r.maxReplyBytes()):
		reason = records.ErrValueTooLarge
	case size > int64(k.replyBytes):
		k.replyBytes = int(size + size/4)
		r.retry = append(r.retry, k)
		return nil
	default:
		var ok bool
		elements, ok = parseStrings(read.collection.text.String())
		if !ok {
			// The reply is an error or a cluster redirection, which go-redis does not handle in a raw reply. Repeat
			// the command and let go-redis parse the reply.
			elements, err = r.redis.Do(ctx, read.value.Args()...).StringSlice()
		}
		if err != nil || len(elements) == 0 {
			return cmp.Or(err, error(redis.Nil))
		}
		record.Value, reason = r.encodeCollection(k.kind, elements)
	}
	switch {
	case reason != nil:
		r.refuse(k, reason)
	case len(record.Value) > r.limits.ValueBytes:
		r.refuse(k, records.ErrValueTooLarge)
	case k.kind == "hash" && r.hashes == refuseHashes:
		r.refuse(k, errFieldsUnchecked)
	case k.kind == "hash" && r.hashes == checkHashes:
		r.uncheckedHashes = append(r.uncheckedHashes, uncheckedHash{k, record, elements, read.ttl.Val()})
	default:
		r.accept(k, record)
	}
	return nil
}

func (r *reader) accept(k key, record records.Record) {
	if k.kind != "string" && k.elements > LargeElements {
		r.large.Add(k.name)
	}
	r.results = append(r.results, result{record: record})
}

// encodeCollection encodes the members of a set, or the alternating names and values of a hash.
func (r *reader) encodeCollection(kind string, elements []string) (string, error) {
	if kind == "hash" {
		fields := make(map[string]string, len(elements)/2)
		for pair := range slices.Chunk(elements, 2) {
			fields[pair[0]] = pair[len(pair)-1]
		}
		return records.EncodeHash(fields)
	}
	size := 0
	for _, member := range elements {
		size += minElementBytes + len(member)
	}
	if size > r.limits.ValueBytes {
		// Refuse the set before encoding it, which takes several times its size in memory.
		return "", records.ErrValueTooLarge
	}
	return records.EncodeSet(elements)
}

// handleError schedules a retry if err means that k was deleted or changed its type, and refuses k if an ACL
// forbids reading it. It returns any other error.
func (r *reader) handleError(k key, err error) error {
	switch {
	case err == nil:
	case err == redis.Nil, redis.HasErrorPrefix(err, "WRONGTYPE"):
		// The key was deleted or replaced after its type was read.
		r.retry = append(r.retry, k)
	case isKeyDenied(err):
		r.refuse(k, errKeyDenied)
	default:
		return err
	}
	return nil
}

func (r *reader) refuse(k key, reason error) {
	r.results = append(r.results, result{err: &records.Refusal{Key: k.name, Reason: reason.Error()}, reason: reason, kind: k.kind})
}

func (r *reader) flush() {
	if len(r.results) > 0 {
		r.emit(r.results)
		r.results = make([]result, 0, len(r.results))
	}
}
