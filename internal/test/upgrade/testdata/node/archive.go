package main

import "example.com/kvstore"

// This file needs version 0.4.0.

func init() {
	keys := [][]byte{[]byte("a secret of at least thirty-two bytes")}
	laterOptions = append(laterOptions, func(c config, o *kvstore.Options) {
		if c.Archive != "" {
			o.Archive = &kvstore.Archive{Bucket: kvstore.DirBucket(c.Archive), Keys: keys}
		}
		if c.RestoreFrom != "" {
			o.RestoreFrom = &kvstore.RestoreFrom{Bucket: kvstore.DirBucket(c.RestoreFrom), Keys: keys}
		}
	})
}
