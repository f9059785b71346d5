package move

import (
	"bytes"
	"context"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/topology"
)

// Intent gives the number of the newest epoch that is known, and a copy of its intent.
func (m *Mover) Intent() (intent []byte, epoch uint64, err error) {
	v, err := m.view()
	if err != nil {
		return nil, 0, err
	}
	return bytes.Clone(v.Intent), v.Number, nil
}

// SwapIntent proposes an intent for the epoch after the given one, and for no later one.
func (m *Mover) SwapIntent(ctx context.Context, epoch uint64, intent []byte) (swapped bool, err error) {
	if err := run.Ended(ctx); err != nil {
		return false, err
	}
	proposed := false
	err = m.Agree(ctx, func(v *cluster.View) (*topology.Epoch, error) {
		if v.Number != epoch {
			swapped = proposed && bytes.Equal(v.Intent, intent)
			return nil, nil
		}
		proposed = true
		return refusal(v.WithIntent(intent))
	})
	return swapped, err
}
