package sessions

import (
	"crypto/sha256"
	"errors"
	"fmt"
)

var errLoggedOut = errors.New("the session has ended")

// sessionKey hashes the token, so that nobody can hijack a session by reading the keys.
func sessionKey(token string) string {
	return fmt.Sprintf("sessions/%x", sha256.Sum256([]byte(token)))
}
