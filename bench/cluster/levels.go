package main

import (
	"time"

	"example.com/kvstore"
)

// This file contains the suite that compares the consistency levels. Early releases lack the level Strong.

func init() {
	putOptions[linearizable] = []kvstore.PutOption{kvstore.Strong}
	getOptions[linearizable] = []kvstore.GetOption{kvstore.Strong}
	suites["levels"] = suite{
		workloads: []workload{
			{name: "get-one", mix: mix{Gets: 100, Level: one}},
			{name: "get-quorum", mix: mix{Gets: 100, Level: quorum}},
			{name: "get-all", mix: mix{Gets: 100, Level: allReplicas}},
			{name: "get-strong", mix: mix{Gets: 100, Level: linearizable}},
			{name: "put-one", mix: mix{Level: one}},
			{name: "put-quorum", mix: mix{Level: quorum}},
			{name: "put-all", mix: mix{Level: allReplicas}},
			{name: "put-strong", mix: mix{Level: linearizable}},
		},
		systems: []string{"kvstore"},
		warm:    time.Second, deadline: 5 * time.Second, measure: (*cluster).measureSteady,
	}
}
