package inspect

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
)

// settingsService is the service name under which a member publishes its settings. This reuses the lookup of
// service addresses, with the settings as JSON in place of an address. Versions up to 0.5.0 reply that they have no
// such service.
const settingsService = "kvstore/settings"

// Settings holds, by name, the settings that must match on all members. A setting has two values during a rotation,
// for example of a secret. Two members agree on a setting if they share a value, or if one of them omits it.
type Settings map[string][]string

// A settingsReport holds a member's start time and settings. It is sent as JSON, so the field names must not
// change.
type settingsReport struct {
	Started  time.Time
	Settings Settings
}

// AnnounceSettings makes this node's settings available to the other members.
func (in *Inspector) AnnounceSettings(s Settings) {
	text, _ := json.Marshal(settingsReport{in.cluster.NowForExpiry(), s}) // cannot fail for this type
	in.AnnounceService(settingsService, string(text))
}

// MismatchedSettings maps each setting name to the members that disagree with this node about it. It returns nil
// while a rolling change may be in progress, that is, while a member is down or has started within
// cluster.RollingRestartPause.
func (in *Inspector) MismatchedSettings(ctx context.Context, v *cluster.View) (membersBySetting map[string][]string) {
	isDown := func(n cluster.Node) bool { return !n.Up() }
	if run.Since(in.started) < cluster.RollingRestartPause || slices.ContainsFunc(v.Nodes, isDown) {
		return nil
	}
	reply, _ := in.ServiceAddrs(ctx, settingsService) // on error, report no mismatches
	profiles := map[string]settingsReport{}
	for id, text := range reply {
		var p settingsReport
		if err := json.Unmarshal([]byte(text), &p); err != nil || in.cluster.NowForExpiry().Sub(p.Started) < cluster.RollingRestartPause {
			return nil
		}
		profiles[id] = p
	}
	others := map[string][]string{}
	for name, own := range profiles[in.store.Self.ID].Settings {
		isOwn := func(value string) bool { return slices.Contains(own, value) }
		for _, id := range slices.Sorted(maps.Keys(profiles)) {
			if values, has := profiles[id].Settings[name]; has && !slices.ContainsFunc(values, isOwn) {
				others[name] = append(others[name], id)
			}
		}
	}
	return others
}
