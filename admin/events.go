package admin

import (
	"log/slog"
	"slices"
	"strings"

	"example.com/kvstore/internal/base/access"
)

// A logEvent is a line of the node's log, or a run of consecutive lines with the same message.
type logEvent struct {
	finding
	Time   int64  `json:"time"`
	Detail string `json:"detail"`
	Count  int    `json:"count"`
}

// eventsFromLog converts log records to console events, newest first.
func eventsFromLog(lines []slog.Record) []logEvent {
	all := []logEvent{}
	for _, line := range slices.Backward(lines) {
		e := eventFromRecord(line)
		if last := len(all) - 1; last >= 0 && all[last].finding == e.finding {
			all[last].Count++
		} else {
			all = append(all, e)
		}
	}
	return all
}

// eventFromRecord converts a log record to a console event. It redacts keys, because a caller who may see events
// may lack permission to see keys.
func eventFromRecord(line slog.Record) logEvent {
	e := logEvent{finding: finding{Severity: severityOK, Summary: toSentence(line.Message)}, Time: line.Time.UnixMilli(), Count: 1}
	attrs := map[string]string{}
	var details []string
	for a := range line.Attrs {
		attrs[a.Key] = a.Value.String()
		details = append(details, a.Key+": "+access.RedactKeys(trimPackagePrefix(attrs[a.Key])))
	}
	switch {
	case line.Message == "kvstore: member":
		e.finding = describeMemberChange(attrs["peer"], attrs["state"], attrs["before"])
		return e
	case line.Message == "kvstore: new epoch":
		e.Summary = "The members have agreed on who owns what."
	case line.Level >= slog.LevelError:
		e.Severity = severityError
		e.Remedy = remedyFor(line.Message)
	case line.Level >= slog.LevelWarn:
		e.Severity = severityWarning
		e.Remedy = remedyFor(line.Message)
	}
	e.Detail = strings.Join(details, "; ")
	return e
}

func describeMemberChange(id, state, before string) finding {
	switch {
	case state == "suspect":
		return finding{severityWarning, id + " has not been heard of for a while.",
			"If it does not come back, look at its process and its network."}
	case state == "dead":
		return finding{severityError, id + " is taken for dead.", "Start it again. If it is gone for good, take it out with kvctl remove."}
	case state == "alive" && (before == "suspect" || before == "dead"):
		return finding{Severity: severityOK, Summary: id + " is back."}
	}
	return finding{Severity: severityOK, Summary: id + " is " + state + "."}
}

// remedies maps phrases in a logged warning to advice for the operator. The first match is used.
var remedies = []struct {
	words  []string
	remedy string
}{
	{[]string{"nears a limit"}, "Follow the advice above before the limit is reached."},
	{[]string{"volume is", "full volume"}, "Enlarge the volume or delete keys. Writes are taken again when there is room."},
	{[]string{"no more writes"}, "Check the disk, then restart the node. The other owners have its keys meanwhile."},
	{[]string{"may be lost", "had synced are lost"}, "Compare what matters with a backup, and write again what is missing."},
	{[]string{"is not back yet", "healing of lost data"}, "Start all other owners. The data then comes back by itself."},
	{[]string{"data of this node is gone", "older copy of itself", "does not remember a move", "as an empty one"},
		"Keep the other members up until this one lacks nothing."},
	{[]string{"damage", "is lost", "cannot be read"},
		"The other owners bring the data back by themselves. Check this disk, and replace it if that happens again."},
	{[]string{"clock of this node"}, "Have NTP set the clock of this machine."},
	{[]string{"seed's name"}, "Correct the seed, or its entry in the DNS. It is usual while the other nodes are starting."},
	{[]string{"another cluster"}, "Check the seeds, and which directory each node was started with."},
	{[]string{"turned away a node"}, "If that is a node of yours, give it the cluster's name, key and certificates."},
	{[]string{"still not ready", "does not take part"}, "Follow the advice above. Usually more members have to be started."},
	{[]string{"add nodes"}, "Add members, or lower the number of replicas with kvctl change --replicas."},
	{[]string{"do not fit the cluster", "not in effect yet"}, "Compare this node's options with those of the other members."},
	{[]string{"hints could not be stored"}, "Check the free space on this disk. kvctl repair brings the owners together at once."},
	{[]string{"copy may lack data"}, "Make another backup when this node lacks nothing."},
	{[]string{"lsm: "}, "Check this node's disk, and its limits of open files and memory."},
}

func remedyFor(message string) string {
	for _, r := range remedies {
		if slices.ContainsFunc(r.words, func(words string) bool { return strings.Contains(message, words) }) {
			return r.remedy
		}
	}
	return "If it comes again, check this node's disk and network, and look the message up in docs/troubleshooting.md."
}
