// Package inspect collects the status of all members and summarizes it for operators.
//
//	key counts and service addresses                        inspect.go
//	missing data, and whether a member is safe to stop      condition.go
//	whether missed writes make this node unhealthy          missed.go, absence.go
//	one key's tombstone GC horizons and undelivered hints   explain.go
//	the load on each member                                 load.go
//	hot keys, slow calls and each member's storage usage    reports.go
//	the number and size of keys, by key prefix              usage.go, usage_local.go
//	connectivity between members                            links.go
//	settings that differ between members                    settings.go
//	problems with members, quorums and failing calls        problems.go
//	disk errors and deleted files                           disk.go
//	idle disks that hang, and members without a disk        diskpoll.go, testsync.go
//	certificates that expire                                certificates.go, tlsidentity.go
//	what this node has seen of the members                  history.go
//	faults that keep returning                              flapping.go
//	a lasting share of slow calls                           slowcalls.go
//	a zone with a majority of the replicas                  zones.go
//	passing a member's own problems to the others           relay.go
//	logging when problems begin and end                     problemlog.go
//	the risks of a membership change                        risks.go
//
// Rules:
//   - The package changes no data and repairs nothing.
//   - An unresponsive member is part of the result, not an error.
//
// The package depends on repair, hints, cluster and store. Only the root package imports it.
package inspect
