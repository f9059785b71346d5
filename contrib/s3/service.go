package s3

import "example.com/kvstore"

// OpenBucket is [Open] with the signature that service.Options.OpenBucket needs.
func OpenBucket(url string) (kvstore.Bucket, error) {
	b, err := Open(url)
	if err != nil {
		// A nil *Bucket would not be a nil kvstore.Bucket.
		return nil, err
	}
	return b, nil
}
