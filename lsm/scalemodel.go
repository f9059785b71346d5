package lsm

import "example.com/kvstore/internal/base/scalemodel"

func init() {
	scalemodel.Shrink = func(options any, divisor uint64) {
		o := options.(*Options)
		o.maxTableBytes = maxTableBytes / divisor
		o.chunkBytes = chunkBytes / divisor
	}
	scalemodel.WritePressure = func(tree any) float64 { return tree.(*Tree).compactionPressure() }
}
