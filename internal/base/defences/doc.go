// Package defences has a switch for each safety rule of the data path. Tests disable the rules one at a time to
// prove that the simulations detect the resulting bugs.
//
// In normal builds the switches are true constants. With the build tag "invariants" they are variables: see Switch.
// Labels such as I4 refer to the invariants in docs/internals/rules.md.
package defences
