module example.com/kvstore/bench/large

go 1.26.0

require (
	example.com/kvstore v0.0.0
	github.com/stretchr/testify v1.12.1
	golang.org/x/sys v0.49.0
)

require (
	example.com/kvstore/bench/internal v0.0.0
	github.com/bits-and-blooms/bitset v1.24.2 // indirect
	github.com/bits-and-blooms/bloom/v3 v3.7.1 // indirect
	github.com/cespare/xxhash/v2 v2.3.0 // indirect
	github.com/klauspost/compress v1.20.3 // indirect
	go.yaml.in/yaml/v3 v3.0.5 // indirect
)

replace example.com/kvstore => ../..

replace example.com/kvstore/bench/internal => ../internal
