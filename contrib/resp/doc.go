// Package resp serves a kvstore node over the Redis protocol, to both standalone and cluster clients.
//
//	srv, err := resp.Listen("127.0.0.1:6379", db, nil)
//	if err != nil {
//		return err
//	}
//	defer srv.Close()
//
// Strings, counters, sets and hashes are ordinary kvstore values, with the same guarantees. Any member serves any key.
// Transactions, Lua scripts and conditional commands such as SET NX are atomic on one key, even if a member fails.
// docs/redis.md lists the commands, the limits and the differences from Redis.
//
// The redcon library parses command arrays and encodes replies. Its server loop is not used, because it buffers
// unlimited input and output.
package resp
