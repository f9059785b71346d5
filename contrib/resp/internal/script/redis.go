package script

import (
	"slices"
	"strings"
)

// These types represent the Redis replies that have no natural Go type.
type (
	// A Status is a reply such as OK.
	Status string
	// An Error is an error reply. Its first word is the error code.
	Error string
	// A Map is a map reply, stored as alternating keys and values.
	Map []any
	// A Set is an unordered collection reply.
	Set []any
	// A Double is a floating-point reply in text form.
	Double string
	// A BigNumber is an arbitrary-precision integer reply in text form.
	BigNumber string
	// A Verbatim is a verbatim string reply: a three-byte format, a colon and the text.
	Verbatim string
)

func (e Error) Error() string { return string(e) }

// maxErrorBytes limits how much of a script's error message is included in an Error.
const maxErrorBytes = 1 << 10

// retryCodes are the error codes that make clients resend a command or a whole transaction.
var retryCodes = []string{"TRYAGAIN", "MOVED", "ASK", "LOADING", "READONLY", "CLUSTERDOWN", "MASTERDOWN", "NOSCRIPT", "NOREPLICAS"}

// failureReply builds an Error from the reason and the location of a script's failure.
func failureReply(reason, where string) Error {
	return errorReply(reason[:min(len(reason), maxErrorBytes)] + where)
}

// errorReply converts a script's error text to an Error. It prefixes codes such as TRYAGAIN with ERR, because a
// client would otherwise resend a script that may already have written.
func errorReply(text string) Error {
	begins := func(code string) bool { return strings.HasPrefix(text, code) }
	if slices.ContainsFunc(retryCodes, begins) || begins("ERR max ") {
		text = "ERR the script says: " + text
	}
	return Error(strings.ReplaceAll(oneLine.Replace(strings.TrimRight(text, "\r\n")), "-READONLY ", "-readonly "))
}

var oneLine = strings.NewReplacer("\r", " ", "\n", " ")

// RedisVersion is the Redis version that the server emulates. Clients and scripts use it to choose their commands.
const RedisVersion = "7.0.0"

var redisConstants = map[string]any{
	"LOG_DEBUG": 0.0, "LOG_VERBOSE": 1.0, "LOG_NOTICE": 2.0, "LOG_WARNING": 3.0,
	"REPL_NONE": 0.0, "REPL_AOF": 1.0, "REPL_REPLICA": 2.0, "REPL_SLAVE": 2.0, "REPL_ALL": 3.0,
	"REDIS_VERSION": RedisVersion, "REDIS_VERSION_NUM": float64(0x07_00_00),
}

var redisFunctions = nativeFunctions{
	"call": func(f *frame) []any {
		reply, failed := runRedisCommand(f)
		if failed {
			panic(thrownError{reply})
		}
		return results(reply)
	},
	"pcall": func(f *frame) []any {
		reply, _ := runRedisCommand(f)
		return results(reply)
	},
	"status_reply": replyConstructor(func(f *frame, text string) any { return f.newSingleFieldTable("ok", text) }),
	"error_reply": replyConstructor(func(f *frame, text string) any {
		f.chargeStepsForBytes(len(text))
		code, message, found := strings.Cut(strings.TrimPrefix(truncateAtNUL(text), "-"), " ")
		if !found {
			message = code
			code = "ERR"
		}
		return f.newSingleFieldTable("err", code+" "+strings.Trim(message, "\r\n"))
	}),
	"sha1hex": func(f *frame) []any {
		if len(f.args) != 1 {
			panic(thrownError{f.newSingleFieldTable("err", "ERR wrong number of arguments")})
		}
		var s string
		if isStringOrNumber(f.arg(1)) {
			s = f.stringArg(1)
		}
		f.chargeStepsForBytes(4*len(s) + 512)
		return results(f.toLua(shaOf([]byte(s))))
	},
	"replicate_commands": func(*frame) []any { return results(true) },
	"log": func(f *frame) []any {
		switch level, ok := f.toNumber(f.arg(1)); {
		case len(f.args) < 2:
			panic(thrownError{f.newSingleFieldTable("err", "ERR redis.log() requires two arguments or more.")})
		case !ok:
			panic(thrownError{f.newSingleFieldTable("err", "ERR First argument must be a number (log level).")})
		case !(level > -1 && level < 4):
			panic(thrownError{f.newSingleFieldTable("err", "ERR Invalid debug level.")})
		}
		return nil
	},
}

func replyConstructor(reply func(f *frame, text string) any) func(*frame) []any {
	return func(f *frame) []any {
		text, ok := f.arg(1).(string)
		if !ok || len(f.args) != 1 {
			return results(f.newSingleFieldTable("err", "ERR wrong number or type of arguments"))
		}
		return results(reply(f, text))
	}
}

// runRedisCommand executes the command given by the arguments of redis.call or redis.pcall.
func runRedisCommand(f *frame) (reply any, failed bool) {
	if len(f.args) == 0 {
		return f.newSingleFieldTable("err", "ERR Please specify at least one argument for this redis lib call"), true
	}
	args := make([][]byte, len(f.args))
	for i, v := range f.args {
		switch v := v.(type) {
		case string:
			f.chargeMemory(len(v), 1)
			args[i] = []byte(v)
		case float64:
			args[i] = []byte(formatNumber(v, 17))
		default:
			return f.newSingleFieldTable("err", "ERR Lua redis lib command arguments must be strings or integers"), true
		}
	}
	f.chargeSteps(100)
	reply, err := f.command(args)
	if err != nil {
		f.abort(err)
	}
	// A command can take arbitrarily long, so check the deadline now.
	f.checkLimits()
	_, failed = reply.(Error)
	return f.toLua(reply), failed
}

func (r *interpreter) newSingleFieldTable(tag, text string) *table {
	r.chargeMemory(len(text), 1)
	t := r.newTable(0, 1)
	r.rawSet(t, tag, text)
	return t
}

func (r *interpreter) toLua(reply any) any {
	switch v := reply.(type) {
	case int64:
		return float64(v)
	case string:
		r.chargeMemory(len(v), 1)
		return v
	case Status:
		return r.newSingleFieldTable("ok", string(v))
	case Error:
		t := r.newSingleFieldTable("err", string(v))
		r.rawSet(t, "ignore_error_stats_update", true)
		return t
	case []any:
		t := r.newTable(0, 0)
		for i, e := range v {
			r.rawSet(t, float64(i+1), r.toLua(e))
		}
		return t
	}
	return false
}

// toReply converts a Lua value to a reply. It charges memory for every occurrence of a shared value, because each
// occurrence is sent.
func (r *interpreter) toReply(v any, depth int) any {
	r.chargeMemory(1, slotBytes)
	switch v := v.(type) {
	case bool:
		if v {
			return int64(1)
		}
	case float64:
		return truncateToInt64(v)
	case string:
		r.chargeMemory(len(v), 1)
		return v
	case *table:
		if depth == maxNesting {
			r.abort(limitError("its reply is nested too deeply"))
		}
		if reply := r.tableToTypedReply(v, depth+1); reply != nil {
			return reply
		}
		all := []any{}
		for i := 1; r.rawGetIndex(v, i) != nil; i++ {
			all = append(all, r.toReply(r.rawGetIndex(v, i), depth+1))
		}
		return all
	}
	return nil
}

// stringField returns the named field of t if it is a string, and charges its length to the memory limit.
func (r *interpreter) stringField(t *table, name string) (text string, ok bool) {
	text, ok = r.rawGet(t, name).(string)
	r.chargeMemory(len(text), 1)
	return text, ok
}

// tableToTypedReply converts a table whose field names a reply type, such as {ok = ...} or {err = ...}. It returns nil
// for any other table.
func (r *interpreter) tableToTypedReply(t *table, depth int) any {
	if text, ok := r.stringField(t, "err"); ok {
		return errorReply(truncateAtNUL(text))
	}
	if text, ok := r.stringField(t, "ok"); ok {
		return Status(oneLine.Replace(truncateAtNUL(text)))
	}
	if n, ok := r.rawGet(t, "double").(float64); ok {
		return Double(formatNumber(n, 17))
	}
	if text, ok := r.stringField(t, "big_number"); ok {
		return BigNumber(oneLine.Replace(text))
	}
	if inner, ok := r.rawGet(t, "verbatim_string").(*table); ok {
		format, hasFormat := r.stringField(inner, "format")
		if text, ok := r.stringField(inner, "string"); ok && hasFormat {
			return Verbatim((truncateAtNUL(format) + "   ")[:3] + ":" + text)
		}
	}
	if inner, ok := r.rawGet(t, "map").(*table); ok {
		all := Map{}
		for key, v := range r.entries(inner, 0) {
			all = append(all, r.toReply(key, depth), r.toReply(v, depth))
		}
		return all
	}
	if inner, ok := r.rawGet(t, "set").(*table); ok {
		all := Set{}
		for key := range r.entries(inner, 0) {
			all = append(all, r.toReply(key, depth))
		}
		return all
	}
	return nil
}
