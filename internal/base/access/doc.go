// Package access judges what a client may do, in the same way for the client protocol, HTTP, Redis and
// the console. Each of these finds out who calls, gives each of its operations a Class, and asks the
// Caller. The process that embeds the node is trusted, and its own calls do not come here.
//
//	the grants, and their checks           grant.go, prefixes.go
//	the grants of a node, now              judge.go
//	the verdict on a call, and its words   caller.go
//	the log of grants and refusals         audit.go
//
// A Caller keeps what it has proved and not what it was granted, so each verdict follows the grants
// that the node has at that moment.
package access
