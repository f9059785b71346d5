// Package pace decides how fast background work goes. It does no I/O and reads no clock; package throttle
// measures a node's Load, and is what the jobs ask.
//
// Decide gives each Job a Grant:
//   - Callers come first. A job gets what they leave of the cores and of the disk.
//   - The older its debt, the more it gets regardless. A Ledger keeps those ages.
//   - An overdue debt that grows with writes takes no rest, and may write faster than callers do. So it is
//     repaid faster than it arrives, and where cores or log are short the writers slow down.
//   - Writers are slowed only by work that is being done. A peer that is away, or behind a thin link, causes
//     little of that, however old the debt to it is.
//
// A Window says how many messages of a transfer may be on their way at once, and an Allowance what its steps get
// after one has run out of time. A Depth bounds the reads at a disk, and a SyncTime tells how long to wait for its
// writes. A Debt tells operators how long a job has been behind.
package pace
