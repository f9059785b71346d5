// Package wire encodes and decodes the messages between clients and nodes, as specified in client/PROTOCOL.md.
//
//	operations, cluster layout              ops.go
//	requests, replies                       message.go
//	fast encoding of single-value results   simple.go
//	memory of small decoded results         blocks.go
//	messages for client watches             watch.go
//	polls between nodes for changed keys    link.go
//	JSON bodies                             json.go
//	errors                                  errors.go
//	numbers and strings                     fields.go
//
// Decoded values never share memory with the input. In the encodings shown in comments, "flags 1" is a field of one
// byte, and "*" marks a repeated group.
package wire
