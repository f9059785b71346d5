// Package worst lets a simulation force approximate components, such as filters and caches, to give their worst
// permitted answers, like FoundationDB's BUGGIFY. These components are nearly always right, so tests would
// otherwise rarely catch code that wrongly relies on them. docs/internals/rules.md lists them.
//
// In normal builds the switches are false constants. With the build tag "invariants" they are variables: see
// Enable.
package worst
