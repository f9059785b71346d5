// Package ring assigns keys to nodes by consistent hashing.
//
// Tokens, the 64-bit hashes of keys, form a circle that is divided into Q equal partitions. Q is a power of two, so
// the top log2(Q) bits of a token select its partition. Each partition that a node hosts is one of its virtual
// nodes. A [Ring] is an immutable value that records the nodes, the owners of each partition, and the epoch in
// which those owners last changed.
//
//	token 0                                         2^64-1
//	|  p0   |  p1   |  p2   |  p3   |  ...  | p(Q-1) |
//	  a b c   d a e   b c d   e d a           c e b      owners, the first owner first
//
// The initial layout ([New]) scatters each node's virtual nodes over the circle. It assigns a partition to the
// first N distinct nodes of each data centre in clockwise order, using distinct zones where possible. Later layouts
// ([Rebalance]) start from the previous layout and move as few replicas as possible until every node again holds
// its share of its data centre's replicas. Continuing clockwise yields the fallback nodes, which stand in for
// owners that are down ([Ring.AppendPreference]).
//
// Later layouts do not repeat the clockwise assignment because, with zones, half of the replicas that it moves on a
// join would move between existing nodes.
//
// The following figures are for Q=4096 and N=3 (TestFigures prints them). Load is the ratio of the fullest node to
// the mean. Join and leave are the percentage of all replicas that move when one node joins or leaves. The ideal is
// that node's equal share.
//
//	                  one zone                        three zones
//	nodes   load   join (ideal)   leave      load   join    leave
//	    3   1.000  25.00 (25.00)   0.00 %    1.000  16.67    0.00 %
//	    5   1.000  16.67 (16.67)  20.00 %    1.667  16.67   16.67 %
//	   10   1.000   9.09 ( 9.09)   9.99 %    1.112   8.33    8.33 %
//	   50   1.001   1.95 ( 1.96)   1.99 %    1.042   1.95    1.96 %
//	  100   1.001   0.98 ( 0.99)   0.99 %    1.017   0.98    0.98 %
//	  500   1.017   0.20 ( 0.20)   0.20 %    1.017   0.20    0.20 %
//
// With three zones, each zone holds every partition once, so the nodes of a smaller zone hold more. With more zones
// than replicas, up to 1 in 130 of the replicas that move on a join go to an existing node, because the new node
// cannot replace every owner (TestJoinStrays). With fewer zones this happens only in rings with very few
// partitions. Rebalancing 500 nodes takes about 30 ms.
package ring
