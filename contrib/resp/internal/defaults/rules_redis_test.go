//go:build system || invariants

package defaults

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// This file models the Redis commands. The rules return answers in the format of redisConn.reply.

const (
	okReply        = "+OK"
	nilReply       = "nil"
	wrongTypeReply = "-WRONGTYPE"
	notNumberReply = "-ERR not a number"
)

func integer[N int | int64](n N) string { return fmt.Sprint(":", n) }

func truth(b bool) string {
	if b {
		return ":1"
	}
	return ":0"
}

func array(replies ...string) string { return "[" + strings.Join(replies, " ") + "]" }

// plainCommand models a command that overwrites the key without reading it, and therefore does not preserve a
// counter.
func plainCommand(o *op, v value) effect { return runCommand(o, o.commands[0], v) }

// oneCommand models a single command that is not a plain write.
func oneCommand(o *op, v value) effect { return keepCounter(v, runCommand(o, o.commands[0], v)) }

// allCommands is the rule of a transaction, and of a script that returns the replies of its commands.
func allCommands(o *op, found value) effect {
	all := effect{next: found}
	var replies []string
	for _, words := range o.commands {
		e := keepCounter(all.next, runCommand(o, words, all.next))
		replies = append(replies, e.answer)
		if e.writes {
			all.next, all.writes = e.next, true
		}
	}
	all.answer = array(replies...)
	return all
}

// branch returns the rule for a script that runs its second command only if the first returns the given reply.
func branch(reply string) rule {
	return func(o *op, v value) effect {
		first := runCommand(o, o.commands[0], v)
		if first.answer == reply {
			return allCommands(o, v)
		}
		first.answer = array(first.answer)
		return keepCounter(v, first)
	}
}

// keepCounter adjusts e so that a counter remains a counter when a read-modify-write sets it to a number.
func keepCounter(found value, e effect) effect {
	if found.kind == counter && e.next.isNumber() {
		n, _ := e.next.number()
		e.next.content, e.next.requests = content{kind: counter, count: n, counts: true}, found.requests
	}
	return e
}

// runCommand returns the effect of one command. Redis treats an empty set or map as a missing key.
func runCommand(o *op, words []string, v value) effect {
	if v.empty() {
		v = value{}
	}
	name, args := words[0], words[min(2, len(words)):]
	switch name {
	case "EXISTS":
		return answers(truth(v.kind != absent))
	case "TYPE":
		return answers([...]string{"+none", "+string", "+string", "+set", "+hash"}[v.kind])
	case "KEYS", "SCAN":
		return answers(truth(v.kind != absent))
	case "DEL", "UNLINK":
		return writes(value{}, truth(v.kind != absent))
	case "TTL", "PTTL", "EXPIRETIME", "PEXPIRETIME":
		return answers(expiryReply(v))
	case "EXPIRE", "PEXPIRE", "EXPIREAT", "PEXPIREAT", "PERSIST":
		return expire(o, name, args, v)
	case "SET", "MSET":
		return assign(o, args[0], args[1:], v)
	case "SETEX", "PSETEX":
		return assign(o, args[1], []string{name, args[0]}, v)
	case "SETNX", "MSETNX":
		e := assign(o, args[0], []string{"NX"}, v)
		e.answer = truth(e.writes)
		return e
	case "GETSET":
		return assign(o, args[0], []string{"GET"}, v)
	case "MGET":
		return answers(array(strings.Replace(textReply(v), wrongTypeReply, nilReply, 1)))
	case "SADD", "SREM", "SMEMBERS", "SCARD", "SISMEMBER", "SMISMEMBER", "SSCAN", "SUNION", "SINTER", "SDIFF":
		return onSet(name, args, v)
	case "HSET", "HMSET", "HSETNX", "HDEL", "HINCRBY", "HINCRBYFLOAT":
		return changeHash(name, args, v)
	case "HGET", "HMGET", "HGETALL", "HEXISTS", "HLEN", "HKEYS", "HVALS", "HSTRLEN", "HSCAN":
		return answers(readHash(name, args, v))
	}
	return onString(o, name, args, v)
}

// hasExpiry replaces the numeric reply of TTL and related commands. The model compares the time separately.
const hasExpiry = "an expiry"

func expiryReply(v value) string {
	switch {
	case v.kind == absent:
		return ":-2"
	case !v.expiry.isSet():
		return ":-1"
	}
	return hasExpiry
}

// textOf returns a string value, or a counter in decimal.
func textOf(v value) string {
	if v.kind == counter {
		return fmt.Sprint(v.count)
	}
	return v.text
}

// textReply returns the reply of GET.
func textReply(v value) string {
	switch v.kind {
	case absent:
		return nilReply
	case set, record:
		return wrongTypeReply
	}
	return "$" + textOf(v)
}

func withText(v value, text string) value {
	return value{content: content{kind: plain, text: text}, expiry: v.expiry}
}

// assign models SET and its options.
func assign(o *op, text string, options []string, v value) effect {
	has := func(option string) bool { return slices.Contains(options, option) }
	holds := !(has("NX") && v.kind != absent || has("XX") && v.kind == absent)
	reply := okReply
	if has("GET") {
		reply = textReply(v)
	} else if !holds {
		reply = nilReply
	}
	if !holds || reply == wrongTypeReply {
		return answers(reply)
	}
	if !has("KEEPTTL") {
		v.expiry = expiryIn(o, options)
	}
	return writes(withText(v, text), reply)
}

// A scale describes how a command or option expresses an expiry.
type scale struct {
	unit     time.Duration
	absolute bool
}

var (
	seconds, unixSeconds = scale{time.Second, false}, scale{time.Second, true}
	millis, unixMillis   = scale{time.Millisecond, false}, scale{time.Millisecond, true}
)

var scales = map[string]scale{
	"EX": seconds, "SETEX": seconds, "EXPIRE": seconds, "TTL": seconds,
	"PX": millis, "PSETEX": millis, "PEXPIRE": millis, "PTTL": millis,
	"EXAT": unixSeconds, "EXPIREAT": unixSeconds, "EXPIRETIME": unixSeconds,
	"PXAT": unixMillis, "PEXPIREAT": unixMillis, "PEXPIRETIME": unixMillis,
}

// moment converts a number on this scale to a time window. Relative times count from the op.
func (s scale) moment(o *op, number string) window {
	n, _ := strconv.ParseInt(number, 10, 64)
	if s.absolute {
		return around(time.Unix(0, n*int64(s.unit)).Sub(o.epoch), o.slack)
	}
	return o.windowAfter(time.Duration(n) * s.unit)
}

// expiryIn returns the expiry that a command's words specify, if any.
func expiryIn(o *op, words []string) window {
	for i, word := range words {
		if s, ok := scales[word]; ok {
			return s.moment(o, words[i+1])
		}
	}
	return window{}
}

// expire models EXPIRE and related commands. The expiries that GT and LT compare are always far apart.
func expire(o *op, name string, args []string, v value) effect {
	had, old := v.expiry.isSet(), v.expiry
	v.expiry = expiryIn(o, append([]string{name}, args...))
	applies := v.kind != absent
	switch {
	case name == "PERSIST", slices.Contains(args, "XX"):
		applies = had
	case slices.Contains(args, "NX"):
		applies = applies && !had
	case slices.Contains(args, "GT"):
		applies = had && v.expiry.from > old.from
	case slices.Contains(args, "LT"):
		applies = applies && (!had || v.expiry.from < old.from)
	case strings.HasPrefix(args[0], "-"):
		v = value{}
	}
	if !applies {
		return answers(":0")
	}
	return writes(v, ":1")
}

func onString(o *op, name string, args []string, v value) effect {
	text, reply := textOf(v), textReply(v)
	n, isNumber := v.number()
	switch {
	case reply == wrongTypeReply, name == "GET", v.kind == absent && (name == "GETDEL" || name == "GETEX"):
		return answers(reply)
	case name == "STRLEN":
		return answers(integer(len(text)))
	case name == "GETRANGE": // The tests always request the whole string.
		return answers("$" + text)
	case name == "GETDEL":
		return writes(value{}, reply)
	case name == "GETEX" && expiryIn(o, args) == v.expiry:
		return answers(reply)
	case name == "GETEX":
		v.expiry = expiryIn(o, args)
		return writes(v, reply)
	case name == "APPEND":
		return writes(withText(v, text+args[0]), integer(len(text+args[0])))
	case !isNumber:
		return answers(notNumberReply)
	}
	delta := int64(1)
	if len(args) > 0 {
		delta, _ = strconv.ParseInt(args[0], 10, 64)
	}
	switch name {
	case "INCRBYFLOAT":
		return writes(withText(v, fmt.Sprint(n+delta)), fmt.Sprint("$", n+delta))
	case "INCR", "INCRBY":
		n += delta
	case "DECR", "DECRBY":
		n -= delta
	default:
		panic("the command " + name + " has no rule")
	}
	v.content = content{kind: counter, count: n, counts: true}
	return writes(v, integer(n))
}

func onSet(name string, args []string, v value) effect {
	if v.kind != absent && v.kind != set {
		return answers(wrongTypeReply)
	}
	before := v.elements
	var replies []string
	switch name {
	case "SADD":
		v.kind, v.elements = set, before.with(lettersOf(args...))
		return writes(v, integer(len(v.elements)-len(before)))
	case "SREM":
		v.elements = before.without(lettersOf(args...))
		reply := integer(len(before) - len(v.elements))
		switch v.elements {
		case before:
			return answers(reply)
		case "":
			return writes(value{}, reply)
		}
		return writes(v, reply)
	case "SCARD":
		return answers(integer(len(before)))
	case "SISMEMBER":
		return answers(truth(before.has(letters(args[0]))))
	case "SMISMEMBER":
		for _, element := range args {
			replies = append(replies, truth(before.has(letters(element))))
		}
		return answers(array(replies...))
	}
	for _, element := range before.names() {
		replies = append(replies, "$"+element)
	}
	if name == "SSCAN" {
		return answers(array("$0", array(replies...)))
	}
	return answers(array(replies...))
}

// hashFields returns the reply of HGET for each field that exists.
func hashFields(v value) map[string]string {
	fields := map[string]string{}
	if v.counts {
		fields[counterField] = fmt.Sprint("$", v.count)
	}
	if v.text != "" {
		fields[registerField] = "$" + v.text
	}
	return fields
}

// changeHash models the writes of a hash, for the fields that the table uses with each command.
func changeHash(name string, args []string, v value) effect {
	if v.kind != absent && v.kind != record {
		return answers(wrongTypeReply)
	}
	before := len(hashFields(v))
	v.kind = record
	switch {
	case name == "HDEL" && before == 0, name == "HSETNX" && v.text != "":
		return answers(":0")
	case name == "HDEL" && v.elements == "":
		return writes(value{}, integer(before))
	case name == "HDEL":
		return writes(value{content: content{kind: record, elements: v.elements}, expiry: v.expiry}, integer(before))
	case name == "HSETNX":
		v.text = args[1]
		return writes(v, ":1")
	}
	n, _ := strconv.ParseInt(args[1], 10, 64)
	v.counts = true
	switch name {
	case "HINCRBY":
		v.count += n
		return writes(v, integer(v.count))
	case "HINCRBYFLOAT":
		v.count += n
		return writes(v, fmt.Sprint("$", v.count))
	case "HMSET":
		v.count = n
		return writes(v, okReply)
	}
	v.count = n
	v.text = args[3]
	return writes(v, integer(2-before))
}

func readHash(name string, args []string, v value) string {
	if v.kind != absent && v.kind != record {
		return wrongTypeReply
	}
	fields := hashFields(v)
	switch name {
	case "HGET":
		return cmp.Or(fields[args[0]], nilReply)
	case "HMGET":
		return array(cmp.Or(fields[args[0]], nilReply), cmp.Or(fields[args[1]], nilReply))
	case "HEXISTS":
		return truth(fields[args[0]] != "")
	case "HLEN":
		return integer(len(fields))
	case "HSTRLEN":
		return integer(len(strings.TrimPrefix(fields[args[0]], "$")))
	}
	var replies []string
	for _, field := range slices.Sorted(maps.Keys(fields)) {
		if name != "HVALS" {
			replies = append(replies, "$"+field)
		}
		if name != "HKEYS" {
			replies = append(replies, fields[field])
		}
	}
	if name == "HSCAN" {
		return array("$0", array(replies...))
	}
	return array(replies...)
}
