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
// With the default options, a write returns when a majority of its key's replicas have it on
// disk. Every later read sees it, and a deleted key stays deleted. There are no transactions
// over several keys, and no ranges of keys. In the repository, docs/guarantees.md says exactly
// what is promised and which choices give that up, and docs/README.md begins the manual.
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
//   - Members: [DB.AwaitSafeToStop], [DB.Leave], [DB.Remove], [DB.Plan], [DB.Change].
//   - Backups: [DB.Backup], [Restore], [example.com/kvstore/backup].
//   - Tests: take a [Store], and simulate a cluster with [example.com/kvstore/kvtest].
//
// Names such as [CallOf], [NewItem] and [NewBatchError] are only for those who implement [KV].
//
// A key's hash, its token, puts it into a partition, which N owners store. The node that carries
// out a call is its coordinator. A stamp is the timestamp of a write. An epoch is one agreed
// placement of partitions on members.
package kvstore
