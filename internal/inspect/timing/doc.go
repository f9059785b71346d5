// Package timing records a node's calls for its metrics and reports.
//
//	the statistics of one node                    recorder.go
//	timing one call                               stopwatch.go
//	timing the pages of a scan as one call        scan.go
//	counting each Redis command of a batch        sharedcall.go
//	latency histograms                            latency.go
//	slow and failed calls, and their causes       slow.go
//	the calls that make slowness a problem        slowshare.go
//
// A Stopwatch is on the path of every call, so it must stay on its caller's stack.
//
// The package depends on coord and store. Only the root package imports it.
package timing
