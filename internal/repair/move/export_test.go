package move

import "context"

// Unanswered surveys the members, and gives those of the named ones that have not answered.
func (m *Mover) Unanswered(ctx context.Context, ids ...string) []string {
	return m.survey(ctx, m.cluster.View()).absent(ids)
}
