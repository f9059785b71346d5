// Package meter is what the benchmark programs measure and report with.
//
//	histogram.go  latencies and their quantiles
//	spread.go     the median and the extremes of several rounds
//	table.go      tables in Markdown
//	chart.go      charts in SVG
//	process.go    what a process has used
package meter
