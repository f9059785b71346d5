package sessions

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/gob"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/gorilla/sessions"

	"example.com/kvstore"
)

type gorillaStore struct {
	db      kvstore.KV
	options sessions.Options
}

func (s *gorillaStore) Get(r *http.Request, name string) (*sessions.Session, error) {
	return sessions.GetRegistry(r).Get(s, name)
}

func (s *gorillaStore) New(r *http.Request, name string) (*sessions.Session, error) {
	session := sessions.NewSession(s, name)
	*session.Options, session.IsNew = s.options, true
	cookie, err := r.Cookie(name)
	if err != nil {
		return session, nil
	}
	it, err := s.db.Get(r.Context(), sessionKey(name+"="+cookie.Value))
	if errors.Is(err, kvstore.ErrNotFound) {
		return session, nil
	}
	if err != nil {
		return session, err
	}
	session.ID = cookie.Value
	session.IsNew = false
	decoder := gob.NewDecoder(bytes.NewReader(it.Value))
	if err := decoder.Decode(&session.Values); err != nil {
		return session, err
	}
	if err := decoder.Decode(&session.Options.MaxAge); err != io.EOF { // If no MaxAge was saved, keep the default.
		return session, err
	}
	return session, nil
}

func (s *gorillaStore) Save(r *http.Request, w http.ResponseWriter, session *sessions.Session) error {
	var data bytes.Buffer
	encoder := gob.NewEncoder(&data)
	if err := errors.Join(encoder.Encode(session.Values), encoder.Encode(session.Options.MaxAge)); err != nil {
		return err
	}
	token := cmp.Or(session.ID, rand.Text())
	key := sessionKey(session.Name() + "=" + token)
	ttl := kvstore.TTL(cmp.Or(time.Duration(session.Options.MaxAge)*time.Second, 24*time.Hour))
	var err error
	switch {
	case session.Options.MaxAge < 0:
		token = ""
		err = s.db.Delete(r.Context(), key, kvstore.Strong)
	case session.ID == "":
		_, err = s.db.Put(r.Context(), key, data.Bytes(), ttl)
	default:
		_, err = s.db.Update(r.Context(), key, func(it kvstore.Item) ([]byte, error) {
			if !it.Found() {
				return nil, errLoggedOut
			}
			return data.Bytes(), nil
		}, ttl)
	}
	if err != nil {
		return err
	}
	session.ID = token
	http.SetCookie(w, sessions.NewCookie(session.Name(), token, session.Options))
	return nil
}
