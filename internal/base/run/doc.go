// Package run provides a node's concurrency tools: limits on concurrent work, cancelable waits and orderly
// shutdown.
//
// A Lifecycle tracks a node from Open to Close. A ShutdownGate counts active calls, Workers limits goroutines, and a Pool
// limits per-call state objects. A Barrier lets a state change wait for operations that saw the old state.
// ReusedWorkers, SlicePool and GrowStack reduce the runtime's overhead. A Sweeper lets calls share one timer.
//
// Rules:
//   - Start a goroutine that outlives its caller with a Lifecycle or Workers, so that Close waits for it.
//   - Wait for a single channel with Wait, so that all waits return the same errors.
//   - Use a Semaphore for a lock that is held across I/O. In simulated time, a goroutine that is blocked on a mutex
//     stops the clock.
//
// The package knows nothing about the store, so every package may import it.
package run
