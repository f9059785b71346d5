package coord

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/crdt"
)

func TestPathFor(t *testing.T) {
	at := func(level Level) Options { return Options{Level: level} }
	add, step := &crdt.Mutation{Kind: crdt.CounterKind, Delta: 1}, &Step{}
	for name, c := range map[string]struct {
		w            Write
		now, format2 writePath
	}{
		"a put":                          {Write{Op: OpPut, Options: at(Quorum)}, plainPath, plainPath},
		"a delete at All":                {Write{Op: OpDelete, Options: at(All)}, plainPath, plainPath},
		"a put that replaces":            {Write{Op: OpPut, Options: at(Quorum), Causal: true}, causalPath, causalPath},
		"a strong put, any resolver":     {Write{Op: OpPut, Options: at(Strong), Causal: true}, ballotPath, ballotPath},
		"an Update":                      {Write{Op: OpUpdate, Options: at(Quorum)}, ballotPath, causalPath},
		"an Update at two of three":      {Write{Op: OpUpdate, Options: at(AtLeast + 2)}, ballotPath, causalPath},
		"an Update at One":               {Write{Op: OpUpdate, Options: at(One)}, causalPath, causalPath},
		"an Update in one data centre":   {Write{Op: OpUpdate, Options: at(LocalQuorum)}, causalPath, causalPath},
		"a sloppy Update":                {Write{Op: OpUpdate, Options: Options{Level: Quorum, Sloppy: true}}, causalPath, causalPath},
		"an Update that keeps siblings":  {Write{Op: OpUpdate, Options: at(Quorum), Causal: true}, causalPath, causalPath},
		"a step of Redis, any resolver":  {Write{Op: OpUpdate, Options: at(Quorum), Causal: true, Step: step}, ballotPath, causalPath},
		"an Add":                         {Write{Op: OpUpdate, Options: at(Quorum), Mutation: add}, ballotPath, causalPath},
		"an Add that 0.3.0 has sent on":  {Write{Op: OpUpdate, Options: at(EachQuorum), Causal: true, Mutation: add}, ballotPath, causalPath},
		"an Add at One, for both halves": {Write{Op: OpUpdate, Options: at(One), Mutation: add}, causalPath, causalPath},
	} {
		require.Equal(t, c.now, chooseWritePath(&c.w, true, 3), name)
		require.Equal(t, c.format2, chooseWritePath(&c.w, false, 3), "%s, without ballots", name)
	}
}
