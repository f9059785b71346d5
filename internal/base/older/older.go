// Package older lets this module's tests imitate nodes of earlier versions.
package older

import "example.com/kvstore/internal/bridge"

// UpToFormat changes a *kvstore.Options so that the node advertises no data format above format, and bootstraps
// clusters as the corresponding version did: 1 is version 0.1.0, 2 is 0.2.0, and 3 is 0.3.0. Restarting without
// this setting simulates an upgrade. Unlike those versions, the node still opens a directory in a later format.
func UpToFormat(options any, format int) { bridge.OptionsOf(options).UpToFormat(format) }

// BeforeFormat3 makes a node imitate version 0.2.0, which bootstraps clusters in format 1. See UpToFormat.
func BeforeFormat3(options any) { UpToFormat(options, 2) }
