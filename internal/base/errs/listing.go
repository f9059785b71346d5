package errs

// An UnsortedListing is the error of a bucket that cannot list the names after a given one, because its server
// does not sort them. It carries a complete listing, so that an archive in the bucket can still be read.
type UnsortedListing struct {
	// Names holds all names in the bucket, in the server's order.
	Names []string
}

func (*UnsortedListing) Error() string { return "the server lists names out of order" }
