package main

import "context"

// problems returns the advice for each of the cluster's problems.
func (n kvNode) problems(ctx context.Context) (advice []string) {
	status, err := n.db.Status(ctx)
	if err != nil {
		return []string{err.Error()}
	}
	for _, p := range status.Problems {
		advice = append(advice, p.Condition+": "+p.Advice)
	}
	return advice
}
