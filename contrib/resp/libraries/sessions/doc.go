// Package sessions contains the session stores for scs and gorilla/sessions that docs/recipes.md describes.
// They are meant to be copied. They live in this test module so that users of kvstore do not depend on
// either library.
package sessions
