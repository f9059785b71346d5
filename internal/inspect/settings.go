package inspect

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/cluster"
)

// settingsService is the service name under which a member publishes its settings. This reuses the lookup of
// service addresses, with the settings as JSON in place of an address.
const settingsService = "kvstore/settings"

// Settings holds, by name, the settings that must match on all members. A setting has two values during a rotation,
// for example of a secret. Two members agree on a setting if they share a value, or if one of them omits it.
type Settings map[string][]string

// A settingsReport holds a member's start time and settings. It is sent as JSON, so the field names must not
// change.
type settingsReport struct {
	Started  time.Time
	Settings Settings
	IsProxy  bool `json:",omitempty"`
	// LacksVolume is set if the member does not declare its directory persistent.
	LacksVolume bool `json:",omitempty"`
}

// AnnounceSettings makes this node's settings available to the other members.
func (in *Inspector) AnnounceSettings(s Settings, isProxy, lacksVolume bool) {
	text, _ := json.Marshal(settingsReport{in.cluster.Time(), s, isProxy, lacksVolume}) // cannot fail for this type
	in.AnnounceService(settingsService, string(text))
}

// Profiles holds the members' start times and settings. A nil *Profiles shows no problem.
type Profiles struct {
	selfID  string
	now     time.Time
	reports map[string]settingsReport
	// isQuiet is set unless a rolling change may be in progress, that is, unless a member is down or has started within
	// cluster.RollingRestartPause.
	isQuiet bool
}

// FetchProfiles asks the members for their settings. It returns nil if their answers could show no problem.
func (in *Inspector) FetchProfiles(ctx context.Context, v *cluster.View) *Profiles {
	isDown := func(n cluster.Node) bool { return !n.Up() }
	isQuiet := in.Uptime() >= cluster.RollingRestartPause && !slices.ContainsFunc(v.Nodes, isDown)
	if !isQuiet && !hasUnevenZones(v) {
		return nil
	}
	reply, err := in.ServiceAddrs(ctx, settingsService)
	if err != nil {
		return nil
	}
	p := &Profiles{selfID: in.store.Self.ID, now: in.cluster.Time(), reports: map[string]settingsReport{}, isQuiet: isQuiet}
	for id, text := range reply {
		var r settingsReport
		if json.Unmarshal([]byte(text), &r) != nil {
			return nil
		}
		p.reports[id] = r
		p.isQuiet = p.isQuiet && p.isSteady(v, id)
	}
	return p
}

// isSteady reports whether the member has answered, is not stopping, and has run for longer than a deploy pauses.
// A member that has joined since v was taken may have answered too.
func (p *Profiles) isSteady(v *cluster.View, memberID string) bool {
	r, hasAnswered := p.reports[memberID]
	i := v.Ring.Index(memberID)
	return hasAnswered && i >= 0 && !v.HasAnnouncedStop(i) && p.now.Sub(r.Started) >= cluster.RollingRestartPause
}

// MismatchedSettings maps each setting name to the members that disagree with this node about it. It returns nil
// while a rolling change may be in progress.
func (p *Profiles) MismatchedSettings() (membersBySetting map[string][]string) {
	if p == nil || !p.isQuiet {
		return nil
	}
	others := map[string][]string{}
	for name, own := range p.reports[p.selfID].Settings {
		isOwn := func(value string) bool { return slices.Contains(own, value) }
		for _, id := range slices.Sorted(maps.Keys(p.reports)) {
			if values, has := p.reports[id].Settings[name]; has && !slices.ContainsFunc(values, isOwn) {
				others[name] = append(others[name], id)
			}
		}
	}
	return others
}

// DescribeDifference lists the values of a setting with their members, as in "1s at n0 and n1; never at n2". It returns ""
// if all agree, or while a rolling change may be in progress. A member that omits the setting is skipped.
func (p *Profiles) DescribeDifference(name string) string {
	if p == nil || !p.isQuiet {
		return ""
	}
	membersByValue := map[string][]string{}
	for _, id := range slices.Sorted(maps.Keys(p.reports)) {
		if value := strings.Join(p.reports[id].Settings[name], ","); value != "" {
			membersByValue[value] = append(membersByValue[value], id)
		}
	}
	if len(membersByValue) < 2 {
		return ""
	}
	var groups []string
	for _, value := range slices.Sorted(maps.Keys(membersByValue)) {
		groups = append(groups, value+" at "+listMembers(membersByValue[value]))
	}
	return strings.Join(groups, "; ")
}
