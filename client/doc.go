// Package client connects to a kvstore cluster from a process that stores no data.
//
//	c, err := client.Dial(ctx, []string{"127.0.0.1:7470"}, nil)
//	if err != nil {
//		return err
//	}
//	defer c.Close()
//	_, err = c.Put(ctx, "greeting", []byte("hello"))
//
// A [Client] is a [kvstore.Store]. It has the same consistency levels, options and errors as [kvstore.DB], whose
// methods document them. It discovers the members from any one node, and sends each call to an owner of the key if
// possible, and otherwise to any reachable node.
//
// The client retries a write only if the write is known to have had no effect. If a node crashes during a write,
// [kvstore.OutcomeOf] reports that the outcome is unknown, as it does if the node hangs. PROTOCOL.md describes
// how the client avoids nodes that are cut off or cannot write, and limits its retries.
//
// The client prefers the fastest replica in its data centre, so set Options.DataCenter if you have several. To connect
// only through load balancers, pass their addresses and set Options.SeedsOnly. If all addresses can change at once,
// pass DNS names.
//
// Administrators can also change the membership. [Client.Node] addresses one member, whose Leave, Repair and Backup
// need a direct connection.
//
// # Limits
//
// A node refuses new clients at 2,048 connections, at 512 from one host, or when clients use an eighth of its
// open-file limit. It runs 8,192 of their calls, with up to 128 MiB of requests, and then returns
// kvstore.ErrOverloaded. One connection carries 131,072 watches, and 1,024 calls at once, or more on a slow link.
// Clients that read slowly may be disconnected.
package client
