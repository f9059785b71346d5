// Package pace decides how fast background work may run. It does no I/O and reads no clock. Background jobs use it
// through package throttle, which measures the NodeLoad.
//
// A job's backlog is its outstanding work, such as undelivered hints. RateLimitFor applies these rules:
//   - Application calls come first. A job gets the CPU and disk capacity that they leave unused.
//   - Jobs that create missing copies, at a replica or in the archive, come next. Housekeeping comes last.
//   - The older a job's backlog, the more capacity the job gets regardless of the load. JobActivityTracker tracks the
//     ages.
//   - If a backlog grows with application writes and is overdue, its job never pauses and may write faster than the
//     application. The backlog then shrinks, and writers slow down if CPU or disk capacity is short.
//   - Only work in progress slows writers down. An unreachable peer or a slow link causes little work, however old
//     the backlog is.
//
// The package also has some independent helpers:
//   - An InFlightWindow limits the messages that a transfer has in flight.
//   - A SlowLinkBackoff adjusts the size and timeout of requests after a timeout.
//   - A ReadLimiter limits concurrent disk reads.
//   - A SyncLatency scales timeouts to the disk's speed.
//   - A BacklogTimer measures how long a job has been behind.
//   - IsFillingUp and IsNearLimit decide when a volume needs early compactions, and when a warning.
package pace
