package main

import (
	"context"
	"errors"
	"hash/crc32"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"example.com/kvstore"
	"example.com/kvstore/client"
)

// With -regions the nodes are two data centres. Each key is used in one of them, at LocalQuorum, as a user's
// session is. In the end all copies in both are read.
var regionNames = [2]string{"east", "west"}

const fixedRegions refusalReason = "With -regions the demo keeps its nodes. Use -play alone to add and remove some."

// placeInRegion puts the node with the i-th of the seeds into its half of them.
func (c *nodeConfig) placeInRegion(i int) {
	halves := slices.Collect(slices.Chunk(c.Seeds, len(c.Seeds)/2))
	own := i / len(halves[0])
	c.Region = regionNames[own]
	c.Far = halves[1-own]
}

// dialRegions gives each region a client.
func (t *tour) dialRegions(ctx context.Context) error {
	for _, name := range regionNames {
		c, err := client.Dial(ctx, t.nodes[0].config.Seeds, &client.Options{DataCenter: name, Timeout: playCallTimeout})
		if err != nil {
			return err
		}
		t.regional = append(t.regional, c)
	}
	return nil
}

// clientFor gives where the load reads and writes an entry, and at which level.
func (t *tour) clientFor(e *ledgerEntry) (kvstore.KV, kvstore.Consistency) {
	if !t.regions {
		return t.kv, kvstore.Quorum
	}
	return t.regional[crc32.ChecksumIEEE([]byte(e.key))%2], kvstore.LocalQuorum
}

// globalConsistency is the level that overlaps with the calls at every home.
func (t *tour) globalConsistency() kvstore.Consistency {
	if t.regions {
		return kvstore.All
	}
	return kvstore.Quorum
}

// cutFile exists while the link is cut. Unlike a message, it also reaches nodes that are frozen or start later.
func (t *tour) cutFile() string { return filepath.Join(t.dir, "link-is-cut") }

func (g *game) restoreLink() error {
	err := os.Remove(g.cutFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// linkState is Link of a board.
func (g *game) linkState() string {
	switch {
	case !g.regions:
		return ""
	case exists(g.cutFile()):
		return "cut"
	}
	return "up"
}

func (g *game) serveCutLink(w http.ResponseWriter, _ *http.Request) {
	g.writePanelState(w, g.runExclusive(func(context.Context) error {
		g.announce("The link is cut. Each region goes on alone, and keeps what the other misses.")
		return os.WriteFile(g.cutFile(), nil, 0o644)
	}))
}

func (g *game) serveRestoreLink(w http.ResponseWriter, _ *http.Request) {
	g.writePanelState(w, g.runExclusive(func(context.Context) error {
		g.announce("The link is back, and the regions catch up.")
		return g.restoreLink()
	}))
}
