package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"example.com/kvstore/autoscale"
	"example.com/kvstore/internal/settings"
)

const scalingExample = "max=12,cpu=0.25:0.6,disk=0.25:0.6"

// parseAutoscalePolicy parses the value of --autoscale, a list of name=value pairs for the fields of autoscale.Policy.
func parseAutoscalePolicy(text string) (_ *autoscale.Policy, err error) {
	p := new(autoscale.Policy)
	fields := map[string]any{
		"max": &p.Max, "calls": &p.Calls, "bytes": &p.Bytes, "cpu": &p.CPU, "queuedelay": &p.QueueDelay, "disk": &p.Disk,
		"growafter": &p.GrowAfter, "shrinkafter": &p.ShrinkAfter, "cooldown": &p.CoolDown, "interval": &p.Interval,
	}
	for _, pair := range settings.SplitList(text) {
		name, value, _ := strings.Cut(pair, "=")
		switch field := fields[settings.NormalizeName(name)].(type) {
		case *int:
			*field, err = settings.ParseInt(value)
		case *time.Duration:
			*field, err = settings.ParseDuration(value)
		case *autoscale.Band:
			*field, err = parseBand(value)
		default:
			err = errors.New("there are max, calls, bytes, cpu, queue-delay, disk, grow-after, shrink-after, cool-down and interval")
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	if err := p.Validate(); err != nil {
		return nil, fmt.Errorf("%w; for example %s", err, scalingExample)
	}
	return p, nil
}

func parseBand(text string) (autoscale.Band, error) {
	first, second, _ := strings.Cut(text, ":")
	low, badLow := settings.ParseFloat(first)
	high, badHigh := settings.ParseFloat(second)
	if badLow != nil || badHigh != nil {
		return autoscale.Band{}, fmt.Errorf("%q is not a low and a high threshold, such as 0.25:0.6", text)
	}
	return autoscale.Band{Low: low, High: high}, nil
}

// runAutoscaler runs the --autoscale policy on this node until ctx is done.
func (s *server) runAutoscaler(ctx context.Context) {
	policy := *s.config.scaling
	policy.Logger = s.config.node.Logger
	if err := autoscale.Run(ctx, s.db, policy, nil); err != nil {
		policy.Logger.Error("--autoscale has stopped", "err", err)
		s.config.statusWarnings.Add(fmt.Sprintf("--autoscale has stopped until this node is restarted: %v", err))
	}
}
