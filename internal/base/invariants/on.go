//go:build invariants

package invariants

// Enabled says that the rules are checked.
const Enabled = true
