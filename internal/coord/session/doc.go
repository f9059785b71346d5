// Package session records which versions of each key the calls of one context have seen, so that later calls never
// see an older version. Package coord consults the session. KeyHistories carries part of a session from a client to a
// node and back.
package session
