// Package access authorizes clients, in the same way for the client protocol, HTTP, Redis and the console. Each
// server authenticates a Caller, assigns a Class to each operation, and checks whether the Caller has that right.
// The process that embeds the node is trusted, so its own calls bypass this package.
//
//	grants and their validation            grant.go, prefixes.go
//	a node's current grants                authorizer.go
//	authorization checks and their errors  caller.go
//	the audit log                          audit.go
//
// A Caller stores its credentials rather than its rights, so every check uses the node's current grants.
package access
