package main

import "example.com/kvstore"

// This file needs version 0.9.0.
func init() {
	laterOptions = append(laterOptions, func(c config, o *kvstore.Options) { o.Expect = c.Expect })
}
