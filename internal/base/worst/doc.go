// Package worst lets a simulation push each answer that may be inexact or late as far as it may go, in
// the manner of FoundationDB's BUGGIFY. Such answers are nearly always right, so a rule that relies on one
// by mistake would seldom be found out. docs/internals/rules.md lists them.
//
// In every program the switches are constants, and off. With the build tag "invariants" they are
// variables: see Push.
package worst
