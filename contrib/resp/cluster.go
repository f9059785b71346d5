package resp

import (
	"fmt"
	"slices"
	"strings"
)

const slotCount = 16384

// slotOf returns the Redis Cluster hash slot of key, computed from the CRC-16/XMODEM of the key or of its {tag}.
func slotOf(key string) int {
	_, rest, _ := strings.Cut(key, "{")
	if tag, _, closed := strings.Cut(rest, "}"); closed && tag != "" {
		key = tag
	}
	var crc uint16
	for _, b := range []byte(key) {
		crc ^= uint16(b) << 8
		for range 8 {
			crc = crc<<1 ^ crc>>15*0x1021
		}
	}
	return int(crc % slotCount)
}

// movedError returns a MOVED reply that redirects the client to the member serving the slot of r.key.
func (r *request) movedError(l *slotLayout) replyError {
	r.server.redirects.Add(1)
	slot := slotOf(r.key)
	m := l.memberForSlot(slot)
	return replyError(fmt.Sprintf("MOVED %d %s:%d", slot, r.hostOf(m), m.port))
}

func (c *conn) hostOf(m member) string {
	if m.host == "" {
		m.host, _, _ = splitAddr(c.socket.LocalAddr().String())
	}
	return m.host
}

var clusterReplies = map[string]func(*conn, *slotLayout) any{
	"SLOTS":  clusterSlots,
	"SHARDS": clusterShards,
	"NODES":  clusterNodes,
	"INFO":   clusterInfo,
	"MYID":   func(_ *conn, l *slotLayout) any { return l.self.id },
}

func clusterCommand(r *request) error {
	if reply := clusterReplies[r.upperArg(1)]; reply != nil && len(r.args) == 2 {
		return r.answer(reply(r.conn, r.server.members.freshLayout(r.ctx)))
	}
	if r.upperArg(1) == "KEYSLOT" && len(r.args) == 3 {
		return r.answer(slotOf(string(r.args[2])))
	}
	return r.unknownSubcommandError("SLOTS, SHARDS, NODES, INFO, MYID and KEYSLOT; members are changed with kvctl")
}

func clusterSlots(c *conn, l *slotLayout) any {
	var all []any
	for i, m := range l.serving {
		first, last := l.slotRange(i)
		all = append(all, []any{first, last, []any{c.hostOf(m), m.port, m.id, mapReply{}}})
	}
	return all
}

func clusterShards(c *conn, l *slotLayout) any {
	port := "port"
	if c.server.opts.TLS != nil {
		port = "tls-port"
	}
	var all []any
	for i, m := range l.serving {
		first, last := l.slotRange(i)
		node := mapReply{"id", m.id, port, m.port, "ip", c.hostOf(m), "endpoint", c.hostOf(m),
			"role", "master", "replication-offset", 0, "health", "online"}
		all = append(all, mapReply{"slots", []any{first, last}, "nodes", []any{node}})
	}
	return all
}

// knownMembers returns the members that serve slots, followed by the local member if it serves none.
func (l *slotLayout) knownMembers() []member {
	if slices.ContainsFunc(l.serving, func(m member) bool { return m.id == l.self.id }) {
		return l.serving
	}
	return append(slices.Clip(l.serving), l.self)
}

func clusterNodes(c *conn, l *slotLayout) any {
	var b strings.Builder
	for i, m := range l.knownMembers() {
		flags := "master"
		if m.id == l.self.id {
			flags = "myself,master"
		}
		fmt.Fprintf(&b, "%s %s:%d@0 %s - 0 0 %d connected", m.id, c.hostOf(m), m.port, flags, l.epoch)
		if i < len(l.serving) {
			first, last := l.slotRange(i)
			fmt.Fprintf(&b, " %d-%d", first, last)
		}
		b.WriteByte('\n')
	}
	return verbatimReply(b.String())
}

func clusterInfo(_ *conn, l *slotLayout) any {
	state := "fail"
	if l.usable {
		state = "ok"
	}
	return verbatimReply(formatInfoFields("cluster_state", state, "cluster_slots_assigned", slotCount,
		"cluster_slots_ok", slotCount-l.failingSlots, "cluster_slots_pfail", 0, "cluster_slots_fail", l.failingSlots,
		"cluster_known_nodes", len(l.knownMembers()), "cluster_size", len(l.serving),
		"cluster_current_epoch", l.epoch, "cluster_my_epoch", l.epoch))
}
