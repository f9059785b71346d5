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

// settingsService is the service in place of whose address a member tells its profile. Versions up to 0.5.0 answer
// that they have no such service.
const settingsService = "kvstore/settings"

// Settings are those that all members need alike, by name. A setting has two values while one replaces the other, as
// secrets do. Two members agree on it if they share a value, or if one of them leaves it out.
type Settings map[string][]string

// A settingsReport is what a member tells of its start. It travels as JSON, so the names of its fields are fixed.
type settingsReport struct {
	Started  time.Time
	Settings Settings
}

// AnnounceSettings tells the other members of this node's.
func (in *Inspector) AnnounceSettings(s Settings) {
	text, _ := json.Marshal(settingsReport{in.cluster.Time(), s}) // it never fails
	in.Announce(settingsService, string(text))
}

// OtherSettings gives, by the name of a setting, the members that do not agree with this node on it. It gives nothing
// while a rolling change may be under way: while a member is down, and for cluster.RollPause after one has started.
func (in *Inspector) OtherSettings(ctx context.Context, v *cluster.View) map[string][]string {
	isDown := func(n cluster.Node) bool { return !n.Up() }
	if run.Since(in.started) < cluster.RollPause || slices.ContainsFunc(v.Nodes, isDown) {
		return nil
	}
	reply, _ := in.Services(ctx, settingsService) // without answers, nothing differs
	profiles := map[string]settingsReport{}
	for id, text := range reply {
		var p settingsReport
		if err := json.Unmarshal([]byte(text), &p); err != nil || in.cluster.Time().Sub(p.Started) < cluster.RollPause {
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
