// Package defences holds a switch for each of the storage engine's safety rules. Tests disable one rule at a time
// to prove that they detect its absence.
//
// In normal builds the switches are constants. Under the "invariants" build tag they are variables; see Switch.
package defences
