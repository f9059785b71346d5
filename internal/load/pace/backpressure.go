package pace

// AllowedBulkRate returns the bytes per second of bulk writes that keep an *lsm.Tree from stalling, or 0 if there is no limit.
// Package lsm sets it, and does not export that rate.
var AllowedBulkRate func(tree any) uint64
