// Package scalemodel gives the scale model in bench/scale access to unexported parts of the storage engine. Package
// lsm sets the functions.
package scalemodel

var (
	// Shrink sets the sizes of tables and compaction chunks in an *lsm.Options to 1/divisor of the defaults.
	Shrink func(options any, divisor uint64)
	// WritePressure returns how far the compactions of an *lsm.Tree are behind. Writers are limited above zero.
	WritePressure func(tree any) float64
)
