package vclock

// AppendSkeleton appends an encoded set of siblings to dst, omitting the bytes of their values. What remains is the
// skeleton: the history, and each sibling's dot, flags, deadline and length.
//
// A dot identifies one write (invariant I6), so two replicas of a key are equal if their skeletons are. The cost of
// hashing a skeleton does not depend on the size of the values.
//
// If the encoding is corrupt, everything from that point on is appended unchanged.
func AppendSkeleton(dst, encodedSet []byte) []byte {
	if _, _, valueAt := parseSingleWrite(encodedSet); valueAt > 0 {
		return append(dst, encodedSet[:valueAt]...)
	}
	return appendSkeletonSlow(dst, encodedSet)
}

// appendSkeletonSlow is the slow path of AppendSkeleton, which handles any input.
func appendSkeletonSlow(dst, encodedSet []byte) []byte {
	r := reader{b: encodedSet}
	actors, _ := r.readHistoryHeader()
	r.take(actors * dotBytes)
	start := 0 // offset of the first byte not yet appended
	for range r.readCount(MaxSiblings, minSiblingBytes) {
		value := r.readSibling(Dot{}).Value
		if r.err != nil {
			break
		}
		dst = append(dst, encodedSet[start:r.off-len(value)]...)
		start = r.off
	}
	return append(dst, encodedSet[start:]...)
}
