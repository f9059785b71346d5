package rig

import (
	"context"
	"hash/crc32"
	"net/http"
	"os"
	"path/filepath"
	"slices"

	"example.com/kvstore"
	"example.com/kvstore/client"
)

// regionNames names the two data centres of the -regions demo. The load accesses each key from only one data
// centre, at LocalQuorum, as a service would access a user's session. The final verification reads all replicas in
// both.
var regionNames = [2]string{"east", "west"}

const fixedRegions refusalReason = "With -regions the demo keeps its nodes. Use -play alone to add and remove some."

// placeInRegion assigns node i to a region. The first half of the seeds forms one region, and the second half the
// other.
func (c *nodeConfig) placeInRegion(i int) {
	halves := slices.Collect(slices.Chunk(c.Seeds, len(c.Seeds)/2))
	own := i / len(halves[0])
	c.Region = regionNames[own]
	c.Far = halves[1-own]
}

// dialRegions creates one client per region.
func (t *demoRun) dialRegions(ctx context.Context) error {
	for _, name := range regionNames {
		c, err := client.Dial(ctx, t.nodes[0].config.Seeds, &client.Options{DataCenter: name, Timeout: playCallTimeout})
		if err != nil {
			return err
		}
		t.regional = append(t.regional, c)
	}
	return nil
}

// clientFor returns the client and consistency level that the load uses for e.
func (t *demoRun) clientFor(e *trackedKey) (kvstore.KV, kvstore.Consistency) {
	if !t.regions {
		return t.kv, kvstore.Quorum
	}
	return t.regional[crc32.ChecksumIEEE([]byte(e.key))%2], kvstore.LocalQuorum
}

// crossRegionConsistency returns a consistency level at which a read sees the acknowledged writes from every region.
func (t *demoRun) crossRegionConsistency() kvstore.Consistency {
	if t.regions {
		return kvstore.All
	}
	return kvstore.Quorum
}

// linkCutMarkerPath returns the path of a file whose existence tells the nodes that the link between the regions is cut. A
// file is used because a message would miss nodes that are frozen or start later.
func (t *demoRun) linkCutMarkerPath() string { return filepath.Join(t.dir, "link-is-cut") }

func (g *interactiveDemo) restoreLink() error {
	return os.RemoveAll(g.linkCutMarkerPath())
}

// linkState returns the state of the link between the regions: "up", "cut", or "" without -regions.
func (g *interactiveDemo) linkState() string {
	switch {
	case !g.regions:
		return ""
	case exists(g.linkCutMarkerPath()):
		return "cut"
	}
	return "up"
}

func (g *interactiveDemo) serveCutLink(w http.ResponseWriter, _ *http.Request) {
	g.writePanelState(w, g.runExclusive(func(context.Context) error {
		g.announce("The link is cut. Each region continues alone, and keeps what the other misses.")
		return os.WriteFile(g.linkCutMarkerPath(), nil, 0o644)
	}))
}

func (g *interactiveDemo) serveRestoreLink(w http.ResponseWriter, _ *http.Request) {
	g.writePanelState(w, g.runExclusive(func(context.Context) error {
		g.announce("The link is back, and the regions catch up.")
		return g.restoreLink()
	}))
}
