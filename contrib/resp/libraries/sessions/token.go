package sessions

import (
	"crypto/sha256"
	"errors"
	"fmt"
)

var errLoggedOut = errors.New("the session has ended")

// sessionKey is a hash, so that nobody can take over a session by reading keys.
func sessionKey(token string) string {
	return fmt.Sprintf("sessions/%x", sha256.Sum256([]byte(token)))
}
