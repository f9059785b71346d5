package main

import (
	"context"
	"errors"
)

// pipelineCommands is the number of SET commands in a pipeline.
const pipelineCommands = 10

// commonKey is the key that the pipelines of all callers share.
const commonKey = "pipeline/common"

// pipelineWorkloads run only in the "redis" suite.
var pipelineWorkloads = []callWorkload{
	{name: "pipeline-10", caller: pipelineCaller(false)},
	{name: "pipeline-common-10", caller: pipelineCaller(true)},
}

// pipelineCaller creates callers that each set their own keys in one pipeline. If common is true, commonKey replaces
// one of these keys.
func pipelineCaller(common bool) callerFactory {
	return func(_ context.Context, s fixture) (func(context.Context) error, error) {
		server, ok := s.service.(plainRedis)
		if !ok {
			return nil, errors.New("this system has no Redis pipelines; use resp-any or valkey-primary")
		}
		keys := numberedNames("pipeline/"+randomID()[:10]+"/", pipelineCommands)
		if common {
			keys[0] = commonKey
		}
		return func(ctx context.Context) error { return server.setInPipeline(ctx, keys, s.value) }, nil
	}
}

// setInPipeline sends a SET for each key in one pipeline. If s.wait is set, a single WAIT covers them all.
func (s plainRedis) setInPipeline(ctx context.Context, keys []string, value []byte) error {
	p := s.randomClient().Pipeline()
	for _, key := range keys {
		p.Set(ctx, key, value, 0)
	}
	if s.wait {
		p.Do(ctx, "WAIT", 1, 0)
	}
	_, err := p.Exec(ctx)
	return err
}
