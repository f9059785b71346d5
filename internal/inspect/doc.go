// Package inspect asks all members how they are, and draws conclusions for operators.
//
//	how many keys there are; who offers a service           inspect.go
//	what each member lacks, and whether it may be stopped   condition.go
//	who keeps what of a key                                 explain.go
//	how busy each member is                                 load.go
//	how the members reach each other                        links.go
//	which settings differ between the members               settings.go
//	what a change of members would endanger                 risks.go
//
// Rules:
//   - It changes and repairs nothing.
//   - A member that does not answer is part of the result, not an error.
//
// It calls repair, hints, cluster and store. Only the root package calls it.
package inspect
