// Package meter provides the measurement and reporting tools that the benchmark programs share.
//
//	histogram.go  latencies and their quantiles
//	spread.go     the median and the extremes of several rounds
//	table.go      tables in Markdown
//	chart.go      charts in SVG
//	process.go    what a process has used
package meter
