package replica

// Holders returns the number of owners known to hold the merged record.
func (r *Read) Holders() (upToDateCount int) { return countOwners(r.upToDateOwners()) }

// DecodeManyReply decodes the reply to a request for keyCount keys. Values alias b.
func DecodeManyReply(b []byte, keyCount int) (ManyReply, error) {
	return DecodeManyReplyInto(nil, b, keyCount)
}

// DecodeStreamPage decodes a page. Keys and values alias encodedPageOfRecords.
func DecodeStreamPage(encodedPageOfRecords []byte) (StreamPage, error) {
	return DecodeStreamPageInto(nil, encodedPageOfRecords)
}
