package owner_test

import (
	"context"
	"testing"

	"example.com/kvstore/internal/test/sim"
)

var ctx = context.Background()

func TestMain(m *testing.M) { sim.Main(m) }
