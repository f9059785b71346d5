// Package errs defines a node's errors, and translates the errors of the storage engine, the transport and other
// nodes.
//
// Rules:
//   - The root package re-exports the public sentinel errors. They are the same values, so errors.Is works on an
//     error from any package.
//   - One table maps each error to its codes in replies and to the corresponding engine errors. No other code
//     translates between them.
//
// Every package of the node may import it.
package errs
