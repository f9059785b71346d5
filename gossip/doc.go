// Package gossip detects failures and spreads heartbeats and opaque metadata among the members of a cluster. It is
// a state machine without I/O, clock, goroutines or global randomness: the caller supplies the time, the messages
// and a random seed, and delivers the messages that are returned. Gossip decides nothing about data or ownership,
// and its view of a member may be wrong.
//
//	g := gossip.New(gossip.Config{ID: "a", Addr: addr, Incarnation: boot, Seeds: seeds, Seed: seed})
//	for {
//		select {
//		case <-timer.C:
//			send(g.Tick(now()))
//		case msg := <-received:
//			send(g.Step(now(), msg))
//		}
//		timer.Reset(g.Next().Sub(now()))
//		publish(g.Changes())
//	}
//
// # Protocol
//
// Each member has a heartbeat, which counts its rounds, and an incarnation, which grows at every start. Once per
// Interval it sends a digest of (id, incarnation, heartbeat, state) entries to the next member of a shuffled list,
// and a shorter digest to a random member. Occasionally it also pings a dead member and a seed, so that the sides
// of a healed network partition find each other. Digests are limited in size. Recent updates go first, followed by
// the next part of the member table.
//
//	A                         B
//	| -- ping: digest ------> |   B keeps the newer entries, and answers
//	| <- ack: what A lacks, - |   with what is newer and what it wants:
//	|    what B wants         |   addresses and meta travel on demand only
//	| -- delta: wanted -----> |
//
// A ping is also a probe (SWIM; Das, Gupta, Motivala 2002). If it is unanswered for half an Interval, three other
// members, the helpers, are asked to probe indirectly. This repeats every round:
//
//	A -- ask about M --> H -- ping --> M
//	A <- indirect ack -- H <-- ack --- M
//
//	            unanswered for SuspectAfter         unrefuted for SuspectAfter * max(1, log10 n)
//	  +-------+ ---------------------> +---------+ ---------------------> +------+
//	  | alive |                        | suspect |                        | dead |
//	  +-------+ <--------------------- +---------+                        +------+
//	      ^       newer heartbeat or                                          |
//	      |       incarnation                                                 |
//	      +-------------------------------------------------------------------+
//	        newer heartbeat (it was cut off) or incarnation (it restarted)
//
// Updates about a member are ordered by (incarnation, heartbeat, state), and the greater wins. A suspicion is
// therefore tied to one heartbeat, and any later heartbeat refutes it. If a node stops receiving messages, it
// suspects the other members. They ignore its suspicions, because they know of later heartbeats. Only a member
// raises its own incarnation. It does so to override gossip about itself that would otherwise win.
//
// A node that may itself be unhealthy waits up to four times longer (Lifeguard; Dadgar, Phillips, Currey 2017).
// Time during which the node did not run, or by which the clock jumped, does not count towards timeouts.
//
// Dead members are remembered until Restrict removes them, and contacted occasionally.
//
// # Bounds
//
// A message is rejected if it is malformed or above 64 KiB. A large jump in a member's
// counters is not accepted from a third party; it is confirmed by probing that member.
// There are at most MaxMembers members. A lying peer can thus cause false suspicions,
// but they clear within seconds after it stops. Gossip trusts the names of senders, so
// the transport must authenticate them.
//
// # Figures
//
// Simulated, 1 s Interval, 5 s SuspectAfter, delays of 0.5 to 5 ms, ids of 9 bytes:
//
//	members   news everywhere   sent per node    crash: suspect   dead everywhere
//	     10        1.1 rounds         790 B/s             5.5 s            11.1 s
//	    100        2.7 rounds       2,130 B/s             6.5 s            17.9 s
//	  1,000        3.5 rounds       1,620 B/s             5.4 s            26.8 s
//
// The crash among 1,000 members was simulated at 10 % message loss, with heartbeats up to half a minute old. In
// that run, each node first withdrew one early suspicion. Other simulations gave these results:
//   - At 10 % loss, no member was suspected or declared dead among 100 members in an hour. The same held in a run
//     with 1,000 members, which KVTEST_SIZE=torture enables.
//   - At 10 % loss, an update reached 100 members in 2.6 rounds, and 1,000 members in 4 rounds.
//   - Starting from one seed, 100 members found each other in 4 s.
//   - After a network partition healed, 40 members found each other again in 1.3 s.
package gossip
