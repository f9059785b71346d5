// Package serve is the server side of client connections. It passes the clients' calls to a Node for execution,
// limits the resources that clients use, and refuses new calls when the node closes.
//
//	accepting requests, draining       serve.go
//	authentication and authorization   access.go
//	running and answering a call       call.go
//	refusing late writes               call.go
//	limiting the memory of reads       read.go
//	sending one field of a map         field.go
//	Update and admin operations        conversation.go
//	watches                            subscription.go
//
// A request that this package refuses has had no effect, so the client may retry it on another node.
package serve
