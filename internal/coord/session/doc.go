// Package session remembers what the calls of one context have seen of each key, so that later ones
// do not go back. Package coord asks it; an Excerpt takes it from a client to its node and back.
package session
