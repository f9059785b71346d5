// Package run bounds what a node does at a time, and ends what waits.
//
// A Life spans a node from Open to Close. Gates count callers, Workers bound goroutines,
// Pools bound the states of calls, and a Passage lets a change wait for those who acted
// on the old state. Slices and GrowStack spare calls for many keys the runtime's work.
//
// Rules:
//   - A goroutine that outlives its caller is started by a Life or Workers, so Close waits for it.
//   - A wait for one channel goes through Wait, so it ends with the same errors everywhere.
//   - A lock held across I/O is a Semaphore: under simulated time a goroutine that is
//     blocked on a mutex stops the clock.
//
// It knows nothing of what is done, so every package may use it.
package run
