module example.com/kvstore/bench/transport

go 1.26.0

require (
	example.com/kvstore v0.0.0
	google.golang.org/grpc v1.85.0
)

require (
	example.com/kvstore/bench/internal v0.0.0
	github.com/klauspost/compress v1.20.3 // indirect
	golang.org/x/net v0.60.0 // indirect
	golang.org/x/sys v0.49.0 // indirect
	golang.org/x/text v0.42.0 // indirect
	google.golang.org/genproto/googleapis/rpc v0.0.0-20260817212433-ac3dfec99bb1 // indirect
	google.golang.org/protobuf v1.36.12 // indirect
)

replace example.com/kvstore => ../..

replace example.com/kvstore/bench/internal => ../internal
