package resp

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/tidwall/redcon"

	"example.com/kvstore/contrib/resp/internal/script"
	"example.com/kvstore/internal/bridge"
)

// errNoScript has clients send the text. That is how a script gets to each member.
const errNoScript replyError = "NOSCRIPT No matching script. Please use EVAL."

// scriptKeys gives the keys that EVAL or a relative has declared.
func (r *request) scriptKeys() ([][]byte, error) {
	switch n, err := parseInt(r.args[2]); {
	case err != nil:
		return nil, err
	case n < 0:
		return nil, errorf("Number of keys can't be negative")
	case n > int64(len(r.args)-3):
		return nil, errorf("Number of keys can't be greater than number of args")
	default:
		return r.args[3 : 3+n], nil
	}
}

// findScript sets r.script, so that a script that cannot run takes no ballot.
func (r *request) findScript() error {
	keys, err := r.scriptKeys()
	if err != nil {
		return err
	}
	for _, key := range keys {
		if !bytes.Equal(key, keys[0]) {
			return errCrossSlot
		}
	}
	if !strings.HasPrefix(r.cmd.name, "evalsha") {
		r.script, err = r.server.scripts.Load(r.args[1])
		return convertScriptError(err)
	}
	r.script = r.cachedScriptForArg(1)
	if r.script == nil {
		return errNoScript
	}
	return nil
}

func (r *request) cachedScriptForArg(i int) *script.Script {
	return r.server.scripts.Find(strings.ToLower(r.upperArg(i)))
}

func convertScriptError(err error) error {
	if e, ok := errors.AsType[script.Error](err); ok {
		return replyError(e)
	}
	return err
}

// runScript runs r.script on r.draft. An error means that the script was stopped, and that its changes must be dropped.
func runScript(r *request) error {
	defer r.halveTimeout()()
	select {
	case r.server.interpreters <- struct{}{}:
		defer func() { <-r.server.interpreters }()
	case <-r.ctx.Done():
		return errorf("the script was stopped and has changed nothing: it has run out of time behind other scripts; script: %s", r.script.SHA)
	}
	keys, _ := r.scriptKeys()
	denied := false
	reply, err := r.script.Run(r.ctx, keys, r.args[3+len(keys):], func(args [][]byte) (any, error) {
		reply, err := r.runScriptCommand(args)
		denied = denied || isPermissionError(reply)
		return reply, err
	})
	if denied && isPermissionError(reply) {
		err = reply.(script.Error) // NOPERM promises that nothing has happened
	}
	return cmp.Or(convertScriptError(err), r.answerScript(reply))
}

func isPermissionError(reply any) bool {
	e, ok := reply.(script.Error)
	return ok && strings.HasPrefix(string(e), "NOPERM ")
}

func (r *request) runScriptCommand(args [][]byte) (any, error) {
	asked := request{conn: r.conn, args: args, cmd: lookUpCommand(args[0])}
	switch c := asked.cmd; {
	case c == nil:
		return nil, stopAsUnsupported(unknownCommandError(asked.upperArg(0)))
	case c.hasFlag(flagScript) || c.name == "unwatch":
		return script.Error("ERR This Redis command is not allowed from script"), nil
	case c.hasFlag(flagWrites) && !r.cmd.hasFlag(flagWrites):
		return script.Error("ERR Write commands are not allowed from read-only scripts."), nil
	}
	if err := asked.checkNestable(); err != nil {
		return nil, stopAsUnsupported(err)
	}
	inner, err := r.runNested(args)
	if err != nil {
		return nil, err
	}
	reply, _ := cutReply(inner.encodedReply())
	return reply, nil
}

// stopAsUnsupported stops a script at a command that Redis may have carried out. A script that caught the error
// would go on with another value, and one that did not would leave half of its writes.
func stopAsUnsupported(why error) error { return script.Stop(strings.TrimPrefix(why.Error(), "ERR ")) }

// cutReply reads a reply of this server. Scripts see those of RESP3 as those of RESP2.
func cutReply(b []byte) (reply any, rest []byte) {
	line, rest, _ := bytes.Cut(b[1:], []byte("\r\n"))
	switch b[0] {
	case '+':
		return script.Status(line), rest
	case '-':
		return script.Error(line), rest
	}
	switch n, err := strconv.ParseInt(string(line), 10, 64); {
	case b[0] == ':':
		return n, rest
	case err != nil || n < 0:
		return nil, rest
	case b[0] == '$':
		return string(rest[:n]), rest[n+2:]
	default:
		all := make([]any, n)
		for i := range all {
			all[i], rest = cutReply(rest)
		}
		return all, rest
	}
}

// answerScript appends what a script has returned. An error is a reply like another here, since what
// the script has written stands.
func (r *request) answerScript(reply any) error {
	switch v := reply.(type) {
	case script.Status:
		r.reply = redcon.AppendString(r.reply, string(v))
	case script.Error:
		r.reply = redcon.AppendError(r.reply, string(v))
	case script.Double:
		r.answerNumber(',', string(v))
	case script.BigNumber:
		r.answerNumber('(', string(v))
	case script.Verbatim:
		if !r.resp3 {
			return r.answer(string(v[len("txt:"):]))
		}
		r.reply = fmt.Appendf(r.reply, "=%d\r\n%s\r\n", len(v), v)
	case script.Map:
		r.answerScriptCollection('%', len(v)/2, v)
	case script.Set:
		r.answerScriptCollection('~', len(v), v)
	case []any:
		r.answerScriptCollection('*', len(v), v)
	default:
		r.answer(v)
	}
	return nil
}

// answerNumber appends a number of RESP3, which is a string in RESP2.
func (r *request) answerNumber(typeByte byte, text string) {
	if r.resp3 {
		r.reply = fmt.Appendf(r.reply, "%c%s\r\n", typeByte, text)
	} else {
		r.answer(text)
	}
}

// answerScriptCollection appends a collection of RESP3 with n entries, which is an array in RESP2.
func (r *request) answerScriptCollection(typeByte byte, n int, all []any) {
	if !r.resp3 {
		typeByte = '*'
		n = len(all)
	}
	r.reply = fmt.Appendf(r.reply, "%c%d\r\n", typeByte, n)
	for _, e := range all {
		r.answerScript(e)
	}
}

// manageScripts is SCRIPT. It concerns this member only; cluster clients send it to all.
func manageScripts(r *request) error {
	sub := r.upperArg(1)
	n := len(r.args)
	if sub != "FLUSH" {
		if err := r.checkAccess(classReadAny, ""); err != nil {
			return err
		}
	}
	switch {
	case sub == "LOAD" && n == 3:
		s, err := r.server.scripts.Load(r.args[2])
		if err != nil {
			return convertScriptError(err)
		}
		return r.answer(s.SHA)
	case sub == "EXISTS" && n > 2:
		var known []any
		for i := 2; i < n; i++ {
			known = append(known, r.cachedScriptForArg(i) != nil)
		}
		return r.answer(known)
	case sub == "FLUSH" && (n == 2 || (n == 3 && (r.upperArg(2) == "SYNC" || r.upperArg(2) == "ASYNC"))):
		if err := r.checkAccess(bridge.ClassAdmin, ""); err != nil { // the scripts are those of all clients
			return err
		}
		ended := r.caller.Load().Administers("script flush")
		r.server.scripts.Flush()
		ended(nil)
		return r.answer(statusOK)
	case sub == "KILL" && n == 2: // their limits end them
		return replyError("NOTBUSY No scripts in execution right now.")
	}
	return r.unknownSubcommand("LOAD, EXISTS, FLUSH and KILL")
}
