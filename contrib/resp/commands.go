package resp

import (
	"maps"
	"slices"
	"strings"

	"github.com/tidwall/redcon"

	"example.com/kvstore/internal/bridge"
)

// A command says how requests of one name are carried out.
type command struct {
	name string
	// arity counts the name and the arguments; -n is at least n.
	arity int
	// class is the right that it needs. Each command within a script or transaction is judged too.
	class  bridge.Class
	traits traits
	// run answers one request.
	run func(*request) error
	// combine answers requests for one key with one write, or fails and answers none: see turns.
	combine func([]*request) error
	// batch answers requests for any keys with one call, or reports that it cannot.
	batch func([]*request) bool
	// edit answers one request from its draft, and changes that. It comes with combine: atomically.
	edit func(*request) error
}

type traits uint16

const (
	oneKey   traits = 1 << iota // the first argument is a key
	allKeys                     // all are
	pairKeys                    // every other one is
	scripted                    // the keys are counted by the second argument
	ownsKey                     // the key is that of the connection's transaction
	writes                      // it changes keys
	fetches                     // its reply may be as large as a value
	unqueued                    // it is carried out at once after MULTI
	nests                       // it has no key, and is allowed in a script or transaction
	refused                     // it has no counterpart here
)

func (c *command) has(t traits) bool { return c.traits&t != 0 }
func (c *command) keyed() bool       { return c.has(oneKey | allKeys | pairKeys | scripted | ownsKey) }

// keys gives the arguments that are keys.
func (r *request) keys() (keys [][]byte) {
	switch {
	case r.cmd.has(oneKey):
		return r.args[1:2]
	case r.cmd.has(allKeys):
		return r.args[1:]
	case r.cmd.has(scripted):
		keys, _ = r.scriptKeys()
	case r.cmd.has(pairKeys):
		keys = make([][]byte, 0, len(r.args)/2)
		for i := 1; i < len(r.args); i += 2 {
			keys = append(keys, r.args[i])
		}
	}
	return keys
}

// commandsByName is filled by init, since COMMAND refers to it.
var commandsByName = map[string]*command{}

func init() {
	for _, c := range []*command{
		{name: "get", arity: 2, class: reader, traits: oneKey | fetches, run: get, batch: getBatch},
		{name: "strlen", arity: 2, class: reader, traits: oneKey, run: strlen},
		{name: "getrange", arity: 4, class: reader, traits: oneKey | fetches, run: getrange},
		{name: "mget", arity: -2, class: reader, traits: allKeys, run: mget},
		{name: "set", arity: -3, class: writer, traits: oneKey | writes, run: set, batch: setBatch},
		{name: "setex", arity: 4, class: writer, traits: oneKey | writes, run: set, batch: setBatch},
		{name: "psetex", arity: 4, class: writer, traits: oneKey | writes, run: set, batch: setBatch},
		{name: "mset", arity: -3, class: writer, traits: pairKeys | writes, run: mset},

		{name: "setnx", arity: 3, class: editor, traits: oneKey | writes, edit: setnx},
		{name: "msetnx", arity: -3, class: editor, traits: pairKeys | writes, edit: setnx},
		{name: "getset", arity: 3, class: editor, traits: oneKey | writes | fetches, edit: getset},
		{name: "getdel", arity: 2, class: editor, traits: oneKey | writes | fetches, edit: getdel},
		{name: "getex", arity: -2, class: editor, traits: oneKey | writes | fetches, edit: getex},
		{name: "append", arity: 3, class: editor, traits: oneKey | writes, edit: appendTo},
		{name: "incrbyfloat", arity: 3, class: editor, traits: oneKey | writes, edit: incrByFloat},

		{name: "watch", arity: -2, class: reader, traits: allKeys | ownsKey | unqueued, run: watch},
		{name: "unwatch", arity: 1, class: anyGrant, traits: nests, run: unwatch},
		{name: "multi", arity: 1, class: anyGrant, traits: unqueued, run: multi},
		{name: "exec", arity: 1, class: anyGrant, traits: ownsKey | writes | unqueued, run: execute, edit: runQueued},
		{name: "discard", arity: 1, class: anyGrant, traits: unqueued, run: discard},
		{name: "eval", arity: -3, class: reader, traits: scripted | writes | fetches, edit: runScript},
		{name: "evalsha", arity: -3, class: reader, traits: scripted | writes | fetches, edit: runScript},
		{name: "eval_ro", arity: -3, class: reader, traits: scripted | fetches, edit: runScript},
		{name: "evalsha_ro", arity: -3, class: reader, traits: scripted | fetches, edit: runScript},
		{name: "script", arity: -2, class: anyGrant, run: manageScripts},

		{name: "incr", arity: 2, class: editor, traits: oneKey | writes, combine: count(+1)},
		{name: "incrby", arity: 3, class: editor, traits: oneKey | writes, combine: count(+1)},
		{name: "decr", arity: 2, class: editor, traits: oneKey | writes, combine: count(-1)},
		{name: "decrby", arity: 3, class: editor, traits: oneKey | writes, combine: count(-1)},

		{name: "sadd", arity: -3, class: editor, traits: oneKey | writes, combine: sadd},
		{name: "srem", arity: -3, class: editor, traits: oneKey | writes, combine: srem},
		{name: "smembers", arity: 2, class: reader, traits: oneKey | fetches, run: onSet(smembers)},
		{name: "scard", arity: 2, class: reader, traits: oneKey, run: onSet(scard)},
		{name: "sismember", arity: 3, class: reader, traits: oneKey, run: sismember},
		{name: "smismember", arity: -3, class: reader, traits: oneKey, run: smismember},
		{name: "sscan", arity: -3, class: reader, traits: oneKey | fetches, run: onSet(sscan)},
		{name: "sunion", arity: -2, class: reader, traits: allKeys, run: sunion},
		{name: "sinter", arity: -2, class: reader, traits: allKeys, run: sift(true)},
		{name: "sdiff", arity: -2, class: reader, traits: allKeys, run: sift(false)},

		{name: "del", arity: -2, class: editor, traits: allKeys | writes, run: delMany, combine: del},
		{name: "unlink", arity: -2, class: editor, traits: allKeys | writes, run: delMany, combine: del},
		{name: "exists", arity: -2, class: reader, traits: allKeys, run: exists},
		{name: "type", arity: 2, class: reader, traits: oneKey, run: typeOf},
		{name: "scan", arity: -2, class: anyReader, run: scan},
		{name: "keys", arity: 2, class: anyReader, run: keys},
		{name: "dbsize", arity: 1, class: anyReader, run: dbsize},

		{name: "expire", arity: -3, class: editor, traits: oneKey | writes, combine: changeExpiry(seconds.expire)},
		{name: "pexpire", arity: -3, class: editor, traits: oneKey | writes, combine: changeExpiry(millis.expire)},
		{name: "expireat", arity: -3, class: editor, traits: oneKey | writes, combine: changeExpiry(unixSeconds.expire)},
		{name: "pexpireat", arity: -3, class: editor, traits: oneKey | writes, combine: changeExpiry(unixMillis.expire)},
		{name: "persist", arity: 2, class: editor, traits: oneKey | writes, combine: changeExpiry(persist)},
		{name: "ttl", arity: 2, class: reader, traits: oneKey, run: seconds.ttl},
		{name: "pttl", arity: 2, class: reader, traits: oneKey, run: millis.ttl},
		{name: "expiretime", arity: 2, class: reader, traits: oneKey, run: unixSeconds.ttl},
		{name: "pexpiretime", arity: 2, class: reader, traits: oneKey, run: unixMillis.ttl},

		{name: "auth", arity: -2, class: anybody, run: auth},
		{name: "hello", arity: -1, class: anybody, run: hello},
		{name: "quit", arity: -1, class: anybody, traits: unqueued, run: quit},
		{name: "ping", arity: -1, class: anyGrant, traits: nests, run: ping},
		{name: "echo", arity: 2, class: anyGrant, traits: nests, run: ping},
		{name: "select", arity: 2, class: anyGrant, traits: nests, run: selectDB},
		{name: "client", arity: -2, class: anyGrant, run: client},

		{name: "info", arity: -1, class: anyGrant, run: info},
		{name: "config", arity: -2, class: anyGrant, run: config},
		{name: "time", arity: 1, class: anyGrant, traits: nests, run: clock},
		{name: "command", arity: -1, class: anyGrant, run: describe},
		{name: "cluster", arity: -2, class: anyGrant, run: cluster},
		{name: "readonly", arity: 1, class: anyGrant, run: agree},
		{name: "readwrite", arity: 1, class: anyGrant, run: agree},
		{name: "asking", arity: 1, class: anyGrant, run: agree},
	} {
		if c.edit != nil {
			c.combine = atomically
		}
		if c.edit != nil && c.run == nil {
			c.run = atomicallyAlone
		}
		commandsByName[c.name] = c
	}
	// Cluster clients send only what COMMAND lists, so their users would not learn the reason otherwise.
	for _, f := range refusals {
		for name := range strings.FieldsSeq(f.names) {
			c := &command{name: strings.ToLower(name), arity: -1, class: anyGrant, traits: f.traits | refused, run: func(*request) error { return refuse(name, f.reason) }}
			commandsByName[c.name] = c
			if c.keyed() {
				c.arity = -2
			}
		}
	}
}

// lookUp finds a command in any case of letters, without allocating.
func lookUp(name []byte) *command {
	var room [maxWordBytes]byte
	lower := room[:copy(room[:], name)]
	for i, b := range lower {
		if 'A' <= b && b <= 'Z' {
			lower[i] += 'a' - 'A'
		}
	}
	return commandsByName[string(lower)]
}

// A refusal names commands of Redis that have no counterpart here.
type refusal struct {
	names, reason string
	traits        traits
}

var refusals = []refusal{
	{"RENAME RENAMENX SMOVE COPY SUNIONSTORE SINTERSTORE SDIFFSTORE", "no step covers two keys; read one and write the other", oneKey | writes},
	{"SPOP SETRANGE SETBIT", "a script can read the value and change it in one step; use EVAL", oneKey | writes},
	{"HSET HMSET HGET HMGET HGETALL HDEL HINCRBY LPUSH RPUSH LPOP RPOP BLPOP BRPOP LRANGE ZADD ZRANGE XADD PFADD", "kvstore serves strings, integer counters and sets only", oneKey},
	{"FCALL FUNCTION", "members keep no libraries; use EVAL", 0},
	{"SUBSCRIBE PSUBSCRIBE SSUBSCRIBE PUBLISH SPUBLISH MONITOR", "kvstore carries no messages between clients", 0},
	{"FLUSHALL FLUSHDB", "keys cannot be deleted all at once; use SCAN and DEL", 0},
	{"WAIT WAITAOF", "a write is answered when the replicas of the server's write level have it; leave it out", 0},
	{"SAVE BGSAVE SHUTDOWN REPLICAOF SLAVEOF SYNC PSYNC MIGRATE", "nodes are managed with kvctl", 0},
}

func refuse(what, reason string) error { return errorf("%s is not supported: %s", what, reason) }

func unknown(name string) error {
	return errorf("unknown command %+q; docs/redis.md lists what kvstore has", name)
}

func (r *request) unknownSubcommand(known string) error {
	return errorf("unknown subcommand or wrong number of arguments for %+q; kvstore has %s %s", r.word(1), r.word(0), known)
}

// describe is COMMAND, from which cluster clients learn which arguments are keys.
func describe(r *request) error {
	names := slices.Sorted(maps.Keys(commandsByName))
	switch {
	case len(r.args) == 1, r.word(1) == "INFO" && len(r.args) == 2:
	case r.word(1) == "INFO":
		names = r.texts(2)
	case r.word(1) == "COUNT":
		return r.answer(len(names))
	case r.word(1) == "LIST" && len(r.args) == 2:
		return r.answer(names)
	default: // also DOCS, so that redis-cli uses the help that it has built in
		return r.unknownSubcommand("INFO, COUNT and LIST")
	}
	r.reply = redcon.AppendArray(r.reply, len(names))
	for _, name := range names {
		r.answer(lookUp([]byte(name)).description())
	}
	return nil
}

func (c *command) description() any {
	if c == nil {
		return nil
	}
	var first, last, step int
	switch {
	case c.has(oneKey):
		first = 1
		last = 1
		step = 1
	case c.has(allKeys):
		first = 1
		last = -1
		step = 1
	case c.has(pairKeys):
		first = 1
		last = -1
		step = 2
	}
	var flags, none []any
	if c.has(writes) {
		flags = append(flags, status("write"))
	} else if c.keyed() {
		flags = append(flags, status("readonly"))
	}
	if c.has(scripted) {
		flags = append(flags, status("movablekeys"))
	}
	return []any{c.name, c.arity, flags, first, last, step, none, none, none, none}
}
