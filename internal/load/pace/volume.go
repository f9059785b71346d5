package pace

// The storage engine and the warning about a node's disk measure a volume in the same way, so that the engine gives
// back the space of overwritten values before the node warns about that space.
const (
	// warnFraction is the share of a resource's limit from which a node warns.
	warnFraction = 0.85
	// clearFraction is the share of a resource's limit below which that warning ends.
	clearFraction = 0.8
)

// SpaceForCompaction returns an upper bound on the disk space that a node's engine keeps free for compactions. The
// engine rejects puts rather than use that space.
func SpaceForCompaction(tableBytes int64) int64 { return min(tableBytes/5, 3<<29) }

// SpaceNeeded returns the disk space that a node needs for its tables, for a compaction, and for flushing all memtables.
func SpaceNeeded(tableBytes, memoryBudget int64) int64 {
	return tableBytes + SpaceForCompaction(tableBytes) + min(memoryBudget, 1<<30)/3
}

// IsFillingUp reports whether a resource is too full for a warning about it to end. A volume's capacity is the size
// of the tables plus the free space.
func IsFillingUp(needed, capacity int64) bool {
	return float64(needed) >= clearFraction*float64(capacity)
}

// IsNearLimit reports whether a node should begin to warn about a resource.
func IsNearLimit(needed, capacity int64) bool {
	return float64(needed) >= warnFraction*float64(capacity)
}
