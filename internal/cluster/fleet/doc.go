// Package fleet decides the roles of instances that a platform starts and stops without asking: which
// of them own data, which are given up, and when one that is shutting down may close.
//
//	           Steer sets a goal               the move ends
//	standby -----------------------> successor ---------------> owner ----> has the turn, and closes
//	  |  ^     it stops or fails         |                      |   |
//	  |  +-------------------------------+----------------------+   | most voters miss it
//	  v                                    it has handed over       v
//	dismissed <--------------------------------------------------- lost
//
//	steer.go     the next epoch, and when an owner is given up
//	owners.go    which instance becomes an owner, or takes the place of one
//	ordinals.go  owners go back to the lowest ordinals of a StatefulSet
//	stop.go      when an instance that is shutting down may close
//	queue.go     how long stopping owners and the present move have waited
//	instance.go  what each member tells of itself
//
// The functions are pure: they get an epoch and what its members have said in it. Package move gathers
// that and proposes the result. internal/repair/move/DESIGN.md has the reasons.
package fleet
