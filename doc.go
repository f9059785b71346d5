// Package kvstore is an embeddable, leaderless, replicated key-value store. A service opens
// a node, which keeps its share of the data and forms a cluster with the other instances.
//
//	db, err := kvstore.Open("data", nil) // One node; Options make it part of a cluster.
//	if err != nil { … }
//	defer db.Close()
//	_, err = db.Put(ctx, "user/42", []byte("Ada"))
//	item, err := db.Get(ctx, "user/42")
//	err = db.Delete(ctx, "user/42")
//
// To form a cluster, give each node its own [Options.Listen] address, and all of them the same [Options.Seeds],
// [Options.Expect] and [Options.ClusterKey]. Then wait for [DB.Ready]. A node with Seeds alone only joins an
// existing cluster.
//
// With the default options, a write returns once a majority of its key's replicas have it on disk. Every later read
// sees the write, and a deleted key stays deleted. There are no multi-key transactions and no range queries. In the
// repository, docs/guarantees.md lists the exact guarantees and the options that weaken them, and docs/README.md is
// the index of the manual.
//
// # Where to look
//
//   - A node: [Open], [Options], [DB.Ready], [DB.Close].
//   - Keys: [DB.Get], [DB.Put], [DB.Delete], [DB.Update], [Item]; many at once by [DB.GetMany] and [DB.Apply].
//   - Levels and errors: [Consistency], [WithSession], [OutcomeOf], [Retryable].
//   - Conditions and expiry: [IfAbsent], [IfUnchanged], [Strong], [TTL], [DB.Touch]; [example.com/kvstore/lock].
//   - Lists and changes: [Group], [DB.Scan], [DB.Watch]; values of a Go type in [example.com/kvstore/typed].
//   - Concurrent writers: [DB.Counter], [DB.Set] and [DB.Map] merge by themselves; see also [Replaces].
//   - From other processes: [example.com/kvstore/client]; HTTP in [example.com/kvstore/gateway].
//   - Health: [DB.Status], [DB.Health], [DB.Metrics]; probes and the console in [example.com/kvstore/admin].
//   - What is busy, large or slow: [DB.HotKeys], [DB.Usage], [DB.SlowCalls].
//   - Members: [DB.AwaitSafeToStop], [DB.Leave], [DB.Remove], [DB.Plan], [DB.Change].
//   - Backups: [DB.Backup], [Restore], [example.com/kvstore/backup].
//   - Tests: take a [Store], and simulate a cluster with [example.com/kvstore/kvtest].
//
// [CallOf], [NewItem], [NewBatchError] and similar functions are needed only to implement [KV].
//
// # Terms
//
// A key's hash, or token, assigns the key to a partition. The N nodes that store a partition are its owners. The
// node that carries out a call is the call's coordinator. An epoch is a numbered version of the list of members and
// of which member stores what.
package kvstore
