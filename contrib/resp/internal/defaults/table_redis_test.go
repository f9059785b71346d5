//go:build system || invariants

package defaults

import (
	"fmt"
	"slices"
	"strings"
)

// Each Redis row is named after its command. op.words replaces the lower-case placeholders with random arguments.

var redisCalls = slices.Concat(stepCommands, otherCommands, transactions, scripts)

// stepCommands are the commands that are tested both alone and inside transactions and scripts.
var stepCommands = slices.Concat(
	commands(plainRead, plain, "GET key", "MGET key", "STRLEN key", "GETRANGE key 0 -1", "EXISTS key", "TYPE key"),
	commands(plainWrite, plain, "SET key text", "SET key text EX seconds", "SET key text PX millis", "SET key text EXAT unix-seconds",
		"SET key text PXAT unix-millis", "SETEX key seconds text", "PSETEX key millis text", "MSET key text"),
	commands(strongWrite, absent, "SET key text NX PX millis", "SETNX key text", "MSETNX key text"),
	commands(strongWrite, plain, "SET key text KEEPTTL", "SET key text XX", "SET key text GET", "GETSET key text", "GETDEL key",
		"GETEX key EX seconds", "GETEX key PERSIST", "APPEND key suffix", "INCRBYFLOAT key delta", "DEL key", "UNLINK key"),
	commands(strongWrite, plain, "EXPIRE key seconds", "EXPIRE key -1", "EXPIRE key seconds GT", "EXPIRE key seconds LT", "PEXPIRE key millis",
		"PEXPIRE key millis NX", "EXPIREAT key unix-seconds XX", "PEXPIREAT key unix-millis", "PERSIST key"),
	commands(strongWrite, counter, "INCR key", "INCRBY key delta", "DECR key", "DECRBY key delta"),
	commands(strongWrite, set, "SADD key element", "SREM key element", "SREM key a b c"),
	commands(plainRead, set, "SMEMBERS key", "SCARD key", "SISMEMBER key element", "SMISMEMBER key a b", "SSCAN key 0",
		"SUNION key", "SINTER key", "SDIFF key"),
	// The field n is the map's counter, and r is its register. A suffix is never a number.
	commands(strongWrite, record, "HSET key n text r suffix", "HMSET key n text", "HSETNX key r suffix", "HDEL key n r",
		"HINCRBY key n delta", "HINCRBYFLOAT key n delta"),
	commands(plainRead, record, "HGET key n", "HMGET key n r", "HGETALL key", "HEXISTS key n", "HLEN key", "HKEYS key", "HVALS key",
		"HSTRLEN key r", "HSCAN key 0"),
)

// commands makes the rows of single commands.
func commands(c class, suits kind, lines ...string) (rows []*row) {
	for _, line := range lines {
		rows = append(rows, redisRow(line, c, suits, ruleOf(c), func(o *op) { o.replied(o.send(o.words(line))) }))
	}
	return rows
}

func ruleOf(c class) rule {
	if c == plainWrite {
		return plainCommand
	}
	return oneCommand
}

func redisRow(name string, c class, suits kind, r rule, run func(*op)) *row {
	return &row{name: name, class: c, suits: suits, needs: ordinaryKey, rule: r, way: overRedis, run: run}
}

// otherCommands have replies that need more than a comparison, or are sent in another way.
var otherCommands = []*row{
	redisRow("TTL key", plainRead, plain, oneCommand, askExpiry),
	redisRow("PTTL key", plainRead, plain, oneCommand, askExpiry),
	redisRow("EXPIRETIME key", plainRead, plain, oneCommand, askExpiry),
	redisRow("PEXPIRETIME key", plainRead, plain, oneCommand, askExpiry),
	redisRow("KEYS key", scan, plain, oneCommand, listKeys),
	redisRow("SCAN 0 MATCH key COUNT 1000", scan, plain, oneCommand, listKeys),
	redisRow("DBSIZE", scan, plain, look, countKeys),
	redisRow("a pipeline of any commands", strongWrite, plain, nil, func(o *op) { o.pipeline(o.anyCommands(anyClass)) }),
	redisRow("a pipeline of one command", strongWrite, counter, nil, func(o *op) { o.pipeline(slices.Repeat(o.anyCommands(anyClass)[:1], 2)) }),
}

func anyClass(class) bool       { return true }
func readingClass(c class) bool { return !c.writes() }

// anyCommands picks two or three commands. Most match the type of the key's initial value.
func (o *op) anyCommands(allowed func(class) bool) (rows []*row) {
	for wanted := 2 + o.dice.IntN(2); len(rows) < wanted; {
		r := oneOf(o.dice, stepCommands...)
		if allowed(r.class) && (r.suits == o.first || o.dice.oneIn(4)) {
			rows = append(rows, r)
		}
	}
	return rows
}

// drawCommands adds a few random commands, with arguments, to o.
func (o *op) drawCommands(allowed func(class) bool) {
	for _, r := range o.anyCommands(allowed) {
		o.words(r.name)
	}
}

var transactions = []*row{
	redisRow("MULTI EXEC", strongWrite, plain, allCommands, func(o *op) {
		o.drawCommands(anyClass)
		o.execute()
	}),
	redisRow("WATCH MULTI EXEC", strongWrite, plain, allCommands, func(o *op) {
		if exec := o.watch(); exec != nil {
			exec.drawCommands(anyClass)
			exec.execute()
		}
	}),
}

var scripts = []*row{
	redisRow("EVAL", strongWrite, plain, allCommands, func(o *op) { o.evaluate("EVAL", o.anyScript(anyClass)) }),
	redisRow("EVALSHA", strongWrite, counter, allCommands, func(o *op) { o.evaluate("EVALSHA", o.anyScript(anyClass)) }),
	redisRow("EVAL_RO", strongRead, plain, allCommands, func(o *op) { o.evaluate("EVAL_RO", o.anyScript(readingClass)) }),
	redisRow("EVALSHA_RO", strongRead, set, allCommands, func(o *op) { o.evaluate("EVALSHA_RO", o.anyScript(readingClass)) }),
	redisRow("EVAL of a rate limit", strongWrite, absent, branch(":1"), func(o *op) {
		o.evaluate("EVAL", branchingScript(o.words("INCR key"), o.words("PEXPIRE key millis")))
	}),
	redisRow("EVAL of a move to another type", strongWrite, set, branch(":1"), func(o *op) {
		o.evaluate("EVAL", branchingScript(o.words("SREM key a"), o.words("INCRBY key delta")))
	}),
}

// anyScript draws a script that returns the replies of its commands.
func (o *op) anyScript(allowed func(class) bool) string {
	o.drawCommands(allowed)
	var calls []string
	for _, words := range o.commands {
		calls = append(calls, luaCall(words))
	}
	return "return {" + strings.Join(calls, ", ") + "}"
}

// branchingScript runs the second command only if the first replies 1.
func branchingScript(first, second []string) string {
	return fmt.Sprintf("local n = %s if n == 1 then return {n, %s} end return {n}", luaCall(first), luaCall(second))
}

func luaCall(words []string) string { return "redis.pcall('" + strings.Join(words, "', '") + "')" }
