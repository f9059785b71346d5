// Package defences holds the rules of the data path that a test may switch off, one at a time, to
// prove that simulations notice.
//
// In every program they are constants. With the build tag "invariants" they are variables, for tests:
// see Switch.
package defences
