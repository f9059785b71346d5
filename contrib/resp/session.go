package resp

import "example.com/kvstore/contrib/resp/internal/script"

const (
	// maxWrongPasswords is the number of failed logins after which a connection is closed.
	maxWrongPasswords = 10
	// maxNameBytes limits the length of the name set by CLIENT SETNAME.
	maxNameBytes = 1 << 10
)

// A session holds the per-connection state that a client's commands set.
type session struct {
	resp3 bool
	name  []byte
	tx    transaction
	// quitting is set if the connection closes after the current command.
	quitting       bool
	wrongPasswords int
}

func auth(r *request) (err error) {
	switch {
	case len(r.args) > 3:
		return errSyntax
	case len(r.args) == 3:
		err = r.logIn(string(r.args[1]), r.args[2])
	case !r.server.needsPassword():
		return errorf("AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?")
	default:
		err = r.logIn("default", r.args[1])
	}
	if err != nil {
		return err
	}
	return r.answer(statusOK)
}

func hello(r *request) (err error) {
	resp3 := r.resp3
	if len(r.args) > 1 {
		resp3 = r.upperArg(1) == "3"
		if !resp3 && r.upperArg(1) != "2" {
			return replyError("NOPROTO unsupported protocol version")
		}
	}
	for i := 2; i < len(r.args); {
		switch {
		case r.upperArg(i) == "AUTH" && i+2 < len(r.args):
			err = r.logIn(string(r.args[i+1]), r.args[i+2])
			i += 3
		case r.upperArg(i) == "SETNAME" && i+1 < len(r.args):
			err = r.setName(r.args[i+1])
			i += 2
		default:
			err = errSyntax
		}
		if err != nil {
			return err
		}
	}
	if !r.isAuthenticated() {
		return errNoAuth
	}
	proto := 2
	r.resp3 = resp3
	if resp3 {
		proto = 3
	}
	return r.answer(mapReply{"server", "redis", "version", script.RedisVersion, "proto", proto, "id", r.id, "mode", "cluster",
		"role", "master", "modules", []any{}})
}

func (s *session) setName(name []byte) error {
	if len(name) > maxNameBytes || !isPrintableWord(string(name)) {
		return errorf("a client name can have at most %d bytes, and no spaces, newlines or special characters", maxNameBytes)
	}
	s.name = append([]byte(nil), name...)
	return nil
}

func clientCommand(r *request) error {
	switch sub, n := r.upperArg(1), len(r.args); {
	case sub == "ID" && n == 2:
		return r.answer(r.id)
	case sub == "GETNAME" && n == 2:
		r.appendBulk(r.name)
		return nil
	case sub == "SETNAME" && n == 3:
		r.answer(statusOK)
		return r.setName(r.args[2])
	case sub == "SETINFO" && n == 4:
		return r.answer(statusOK)
	}
	return r.unknownSubcommandError("ID, GETNAME, SETNAME and SETINFO")
}

func quit(r *request) error {
	r.quitting = true
	return r.answer(statusOK)
}

func ping(r *request) error {
	switch len(r.args) {
	case 1:
		return r.answer(status("PONG"))
	case 2:
		return r.answer(r.args[1])
	}
	return r.wrongArityError()
}

func selectDB(r *request) error {
	if r.upperArg(1) != "0" {
		return errorf("DB index is out of range: there is only database 0; use a prefix to separate keys")
	}
	return r.answer(statusOK)
}

// answerOK implements commands that are no-ops in kvstore, such as READONLY and ASKING.
func answerOK(r *request) error { return r.answer(statusOK) }
