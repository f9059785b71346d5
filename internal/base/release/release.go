// Package release has the number of this release. The Go tool records none for a program that is built
// in a clone without tags, or with a replace directive.
package release

// Version is what kvctl, the metrics and the console tell. It names the newest entry of the changelog.
// While that entry is "Unreleased", it is the next number with the suffix "-dev".
const Version = "v0.7.0-dev"
