package sessions

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/alexedwards/scs/v2"

	"example.com/kvstore"
)

func useWithScs(manager *scs.SessionManager, db kvstore.KV) {
	manager.Store = scsStore{db, manager.Lifetime}
	fail := manager.ErrorFunc
	manager.ErrorFunc = func(w http.ResponseWriter, r *http.Request, err error) {
		// If a concurrent logout or login ended the session, send the response without the old cookie.
		if !errors.Is(err, errLoggedOut) {
			fail(w, r, err)
		}
	}
}

type scsStore struct {
	db       kvstore.KV
	lifetime time.Duration // the session manager's Lifetime
}

func (s scsStore) Find(token string) (data []byte, found bool, err error) {
	it, err := s.db.Get(context.Background(), sessionKey(token))
	if errors.Is(err, kvstore.ErrNotFound) {
		return nil, false, nil
	}
	return it.Value, len(it.Value) > 0, err
}

func (s scsStore) Commit(token string, data []byte, expiry time.Time) error {
	_, err := s.db.Update(context.Background(), sessionKey(token), func(it kvstore.Item) ([]byte, error) {
		if it.Found() && len(it.Value) == 0 {
			return nil, errLoggedOut
		}
		return data, nil
	}, kvstore.ExpiresAt(expiry))
	return err
}

// Delete stores an empty value, so that Commit can distinguish an ended session from a new session.
func (s scsStore) Delete(token string) error {
	_, err := s.db.Put(context.Background(), sessionKey(token), nil, kvstore.Strong, kvstore.TTL(s.lifetime))
	return err
}

// All makes SessionManager.Iterate return an error. Without this method, Iterate would panic.
func (s scsStore) All() (map[string][]byte, error) {
	return nil, errors.New("sessions cannot be listed, since only hashes of their tokens are stored")
}
