// Package clock issues a node's hybrid logical clock timestamps, called stamps in the code. They never go
// backwards, even across restarts, and they follow the time that a majority of the members share
// (rules: clock-ceiling, clock-bound).
//
// Package store opens the node's only Clock and persists its ceiling, an upper bound on all issued timestamps.
package clock
