// Package archive is the format of an archive, and all that can be done with one without a node.
//
//	Bucket, Dir     where the objects are                  bucket.go, link.go, dir.go
//	Name, Upload    what they are called, and say           name.go, upload.go, origin.go
//	Keys            how they are sealed                     seal.go
//	Buffer, Writer  records on their way there              record.go, writer.go
//	Catalog         what a bucket holds, and lacks          catalog.go, history.go, check.go
//	                which times that covers                 coverage.go, term.go, chain.go, spans.go
//	View, Reader    the keys at one time                    view.go, plan.go, reader.go, pages.go, merge.go
//	                all that is left of them                salvage.go, lost.go
//	Need            what an owner has to upload             need.go
//	Fold            fewer objects                           fold.go
//	Pruner          no old ones                             prune.go, retention.go, orphans.go
//	                checks of coverage and pruning          invariants.go
//
// Rules:
//   - Objects never change. An upload exists from the moment at which its head does.
//   - Readers, uploaders and pruning all go by the same coverage, which coverage.go computes.
//   - Times are Unix milliseconds, by the clock that stamps follow.
//
// DESIGN.md has the reasons and FORMAT.md the bytes. Packages archiver and backup call it.
package archive
