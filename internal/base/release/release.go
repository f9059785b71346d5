// Package release holds this release's version number. The Go tool records no version for a program built in a
// clone without tags, or with a replace directive.
package release

// Version is the version that kvctl, the metrics and the console report. It matches the newest changelog entry.
// While that entry is "Unreleased", it is the next version with the suffix "-dev".
const Version = "v0.12.0"

// Number is Version as the handshake sends it: major*1,000,000 + minor*1,000 + patch.
const Number = 12_000
