// Package scale is a scale model of a large storage engine. Memtables, tables and compaction chunks have 1/1,024 of
// their default sizes, so 1 GiB of data forms the same levels and runs as 1 TiB. The model runs in memory and in
// simulated time, which makes it a test. It counts bytes and runs, and says nothing about latency.
//
//	go test -C bench ./scale -v -memtables 512 -fill 1m                    # 32 GiB, light writes
//	go test -C bench ./scale -v -memtables 16384 -coarse 16 -timeout 1h    # 1 TiB, heavy writes
//
// Each manifest edit takes time in proportion to the number of tables. The flag -coarse shortens a large run, by making
// tables and chunks larger than to scale.
package scale
