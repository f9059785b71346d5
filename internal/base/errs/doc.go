// Package errs says what can go wrong in a node, and what the errors of the engine, the
// transport and other nodes mean.
//
// Rules:
//   - The root package exports the kinds under its own names. They are the same values,
//     so errors.Is works on what any package returns.
//   - An error, its status and fault in a reply, and the engine's errors behind it are
//     one row of one table. Nothing else translates between them.
//
// Every package of the node may use it.
package errs
