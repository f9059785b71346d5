package vclock

// AppendSkeleton appends an encoded set to dst without the bytes of its values. What is left are the history, and the
// dot, flags, deadline and length of each sibling. A dot names one write (I6), so two sets of a key are equal if their
// skeletons are, and a hash of the skeleton does not cost more for large values.
//
// From where the encoding is damaged, all of it is appended.
func AppendSkeleton(dst, set []byte) []byte {
	r := reader{b: set}
	actors, _ := r.readHeader()
	r.take(actors * dotBytes)
	start := 0 // of what has yet to be appended
	for range r.readCount(MaxSiblings, minSiblingBytes) {
		value := r.readSibling(Dot{}).Value
		if r.err != nil {
			break
		}
		dst = append(dst, set[start:r.off-len(value)]...)
		start = r.off
	}
	return append(dst, set[start:]...)
}
