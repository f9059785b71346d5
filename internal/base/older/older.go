// Package older lets this module's tests play nodes of earlier versions.
package older

import "example.com/kvstore/internal/bridge"

// UpToFormat changes a *kvstore.Options so that the node does not say that it reads a later format, and founds clusters
// as the version of that format did: 1 is version 0.1.0, 2 is 0.2.0, and 3 is 0.3.0. A start without it is then the node's
// upgrade. The node still opens a directory of a later format, which those versions refuse.
func UpToFormat(options any, format int) { bridge.OptionsOf(options).UpToFormat(format) }

// BeforeFormat3 is UpToFormat for version 0.2.0, which founds clusters in format 1.
func BeforeFormat3(options any) { UpToFormat(options, 2) }
