// Package serve is a node's side of its clients' connections. It bounds what they may hold,
// runs their calls, and sends them away when the node closes. What a call does is up to the Node.
//
//	taking requests in, draining    serve.go
//	who may do what                 access.go
//	running and answering one       call.go
//	bounding the memory of reads    read.go
//	refusing writes that are late   call.go
//	Update and long work            conversation.go
//	telling of changes              subscription.go
//
// A request that is refused here has done nothing, so its client may send it to another node.
package serve
