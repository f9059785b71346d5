package script

import (
	"slices"
	"strings"
)

// The replies that Go has no type for.
type (
	// A Status is a reply such as OK.
	Status string
	// An Error is a reply whose first word is a code.
	Error string
	// A Map has keys and values in turn.
	Map []any
	// A Set is a list without an order.
	Set []any
	// A Double is the text of a number that need not be whole.
	Double string
	// A BigNumber is the text of a whole number of any size.
	BigNumber string
	// A Verbatim is a text behind three bytes for its format and a colon.
	Verbatim string
)

func (e Error) Error() string { return string(e) }

// maxErrorBytes bounds what an Error repeats of a script's failure.
const maxErrorBytes = 1 << 10

// repeatCodes make clients send a command again, or a whole transaction.
var repeatCodes = []string{"TRYAGAIN", "MOVED", "ASK", "LOADING", "READONLY", "CLUSTERDOWN", "MASTERDOWN", "NOSCRIPT", "NOREPLICAS"}

// failure makes an Error of why a script has failed, and where.
func failure(why, where string) Error {
	return errorReply(why[:min(len(why), maxErrorBytes)] + where)
}

// errorReply makes an Error of any text. The script may have written, so no client must take that for
// a reason to run it again.
func errorReply(text string) Error {
	begins := func(code string) bool { return strings.HasPrefix(text, code) }
	if slices.ContainsFunc(repeatCodes, begins) || begins("ERR max ") {
		text = "ERR the script says: " + text
	}
	return Error(strings.ReplaceAll(oneLine.Replace(strings.TrimRight(text, "\r\n")), "-READONLY ", "-readonly "))
}

var oneLine = strings.NewReplacer("\r", " ", "\n", " ")

// RedisVersion is the version whose replies the server gives. Clients and scripts choose their commands by it.
const RedisVersion = "7.0.0"

var redisConstants = map[string]any{
	"LOG_DEBUG": 0.0, "LOG_VERBOSE": 1.0, "LOG_NOTICE": 2.0, "LOG_WARNING": 3.0,
	"REPL_NONE": 0.0, "REPL_AOF": 1.0, "REPL_REPLICA": 2.0, "REPL_SLAVE": 2.0, "REPL_ALL": 3.0,
	"REDIS_VERSION": RedisVersion, "REDIS_VERSION_NUM": float64(0x07_00_00),
}

var redisFunctions = natives{
	"call": func(f *frame) []any {
		reply, failed := ask(f)
		if failed {
			panic(thrown{reply})
		}
		return results(reply)
	},
	"pcall": func(f *frame) []any {
		reply, _ := ask(f)
		return results(reply)
	},
	"status_reply": replying(func(f *frame, text string) any { return f.tagged("ok", text) }),
	"error_reply": replying(func(f *frame, text string) any {
		f.scan(len(text))
		code, message, found := strings.Cut(strings.TrimPrefix(cString(text), "-"), " ")
		if !found {
			code, message = "ERR", code
		}
		return f.tagged("err", code+" "+strings.Trim(message, "\r\n"))
	}),
	"sha1hex": func(f *frame) []any {
		if len(f.args) != 1 {
			panic(thrown{f.tagged("err", "ERR wrong number of arguments")})
		}
		var s string
		if isText(f.arg(1)) {
			s = f.textAt(1)
		}
		f.scan(4*len(s) + 512)
		return results(f.toLua(shaOf([]byte(s))))
	},
	"replicate_commands": func(*frame) []any { return results(true) },
	"log": func(f *frame) []any {
		switch level, ok := f.toNumber(f.arg(1)); {
		case len(f.args) < 2:
			panic(thrown{f.tagged("err", "ERR redis.log() requires two arguments or more.")})
		case !ok:
			panic(thrown{f.tagged("err", "ERR First argument must be a number (log level).")})
		case !(level > -1 && level < 4):
			panic(thrown{f.tagged("err", "ERR Invalid debug level.")})
		}
		return nil
	},
}

func replying(reply func(f *frame, text string) any) func(*frame) []any {
	return func(f *frame) []any {
		text, ok := f.arg(1).(string)
		if !ok || len(f.args) != 1 {
			return results(f.tagged("err", "ERR wrong number or type of arguments"))
		}
		return results(reply(f, text))
	}
}

// ask carries out the command in the arguments.
func ask(f *frame) (reply any, failed bool) {
	if len(f.args) == 0 {
		return f.tagged("err", "ERR Please specify at least one argument for this redis lib call"), true
	}
	args := make([][]byte, len(f.args))
	for i, v := range f.args {
		switch v := v.(type) {
		case string:
			f.pay(len(v), 1)
			args[i] = []byte(v)
		case float64:
			args[i] = []byte(formatNumber(v, 17))
		default:
			return f.tagged("err", "ERR Lua redis lib command arguments must be strings or integers"), true
		}
	}
	f.work(100)
	reply, err := f.command(args)
	if err != nil {
		f.stop(err)
	}
	f.look() // a command may take any time
	_, failed = reply.(Error)
	return f.toLua(reply), failed
}

func (r *run) tagged(tag, text string) *table {
	r.pay(len(text), 1)
	t := r.newTable(0, 1)
	r.set(t, tag, text)
	return t
}

func (r *run) toLua(reply any) any {
	switch v := reply.(type) {
	case int64:
		return float64(v)
	case string:
		r.pay(len(v), 1)
		return v
	case Status:
		return r.tagged("ok", string(v))
	case Error:
		t := r.tagged("err", string(v))
		r.set(t, "ignore_error_stats_update", true)
		return t
	case []any:
		t := r.newTable(0, 0)
		for i, e := range v {
			r.set(t, float64(i+1), r.toLua(e))
		}
		return t
	}
	return false
}

// toReply pays for a value as often as it occurs, since it is sent that often.
func (r *run) toReply(v any, depth int) any {
	r.pay(1, slotBytes)
	switch v := v.(type) {
	case bool:
		if v {
			return int64(1)
		}
	case float64:
		return truncate(v)
	case string:
		r.pay(len(v), 1)
		return v
	case *table:
		if depth == maxNesting {
			r.stop(limit("its reply is nested too deeply"))
		}
		if reply := r.taggedReply(v, depth+1); reply != nil {
			return reply
		}
		all := []any{}
		for i := 1; r.at(v, i) != nil; i++ {
			all = append(all, r.toReply(r.at(v, i), depth+1))
		}
		return all
	}
	return nil
}

// textIn gives a field that is a string, and pays for it.
func (r *run) textIn(t *table, name string) (text string, ok bool) {
	text, ok = r.get(t, name).(string)
	r.pay(len(text), 1)
	return text, ok
}

// taggedReply gives the reply for a table with a field that names its type, and nil for a list.
func (r *run) taggedReply(t *table, depth int) any {
	if text, ok := r.textIn(t, "err"); ok {
		return errorReply(cString(text))
	}
	if text, ok := r.textIn(t, "ok"); ok {
		return Status(oneLine.Replace(cString(text)))
	}
	if n, ok := r.get(t, "double").(float64); ok {
		return Double(formatNumber(n, 17))
	}
	if text, ok := r.textIn(t, "big_number"); ok {
		return BigNumber(oneLine.Replace(text))
	}
	if inner, ok := r.get(t, "verbatim_string").(*table); ok {
		format, hasFormat := r.textIn(inner, "format")
		if text, ok := r.textIn(inner, "string"); ok && hasFormat {
			return Verbatim((cString(format) + "   ")[:3] + ":" + text)
		}
	}
	if inner, ok := r.get(t, "map").(*table); ok {
		all := Map{}
		for key, v := range r.entries(inner, 0) {
			all = append(all, r.toReply(key, depth), r.toReply(v, depth))
		}
		return all
	}
	if inner, ok := r.get(t, "set").(*table); ok {
		all := Set{}
		for key := range r.entries(inner, 0) {
			all = append(all, r.toReply(key, depth))
		}
		return all
	}
	return nil
}
