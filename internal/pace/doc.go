// Package pace decides how fast hints, moves and fills go. It does no I/O and reads no clock.
//
// A Window says how many messages of a transfer may be on their way at once. A Debt tells how long a
// job has been behind.
package pace
