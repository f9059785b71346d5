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
// [kvstore.OutcomeOf] reports that the outcome is unknown.
package client
