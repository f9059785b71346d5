package errs

import "errors"

// IsTimeoutOfUser reports whether an error from a user's function is a timeout, as packages context and net define it.
func IsTimeoutOfUser(err error) bool {
	e, ok := errors.AsType[interface {
		error
		Timeout() bool
	}](err)
	return ok && e.Timeout()
}
