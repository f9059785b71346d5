// Package sessions contains session stores for scs and gorilla/sessions. They live in this test module so that
// users of kvstore do not depend on either library.
//
// Copy token.go and either scs.go or gorilla.go into your package. Of two concurrent saves, the later wins. After a
// logout or token renewal, saving the old session fails with errLoggedOut.
//
// For scs, call useWithScs(manager, db) after setting Lifetime and any ErrorFunc. Iterate does not work.
//
// For gorilla/sessions, use &gorillaStore{db, sessions.Options{Path: "/", MaxAge: 3600, HttpOnly: true, Secure:
// true}}. The cookie is a random token, and needs no signing key. With a MaxAge of 0, the stored session expires a
// day after its last save. To log out, save with a MaxAge of -1. To issue a new token at login, do that, and then
// save with the normal MaxAge.
package sessions
