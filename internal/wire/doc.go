// Package wire has the messages between clients and nodes, as client/PROTOCOL.md specifies them.
//
//	operations, layout   ops.go
//	requests, replies    message.go
//	a client's watches   follow.go
//	links between nodes  link.go
//	bodies in JSON       json.go
//	errors               errors.go
//	numbers and strings  fields.go
//
// What is decoded never refers to the bytes that it came from.
package wire
