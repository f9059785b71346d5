// Package fleet assigns roles to instances that a platform such as Kubernetes starts and stops on its own. It
// decides which instances own data, which are declared lost, and when a stopping instance may close. Owners that
// keep their disks stop one at a time, and the owner that may stop is said to have the turn.
//
//	           PlanRoles chooses it            the move ends
//	standby -----------------------> successor ---------------> owner ----> has the turn, and closes
//	  |  ^     it stops or fails         |                      |   |
//	  |  +-------------------------------+----------------------+   | most voters cannot reach it
//	  v                                    its data has moved       v
//	dismissed <--------------------------------------------------- lost
//
//
//	roles.go     planning role changes, and deciding when an owner is declared lost
//	owners.go    which instance becomes an owner or replaces one
//	ordinals.go  moving ownership back to the lowest ordinals of a StatefulSet
//	sets.go      reading names as pods of a StatefulSet, and keeping data within that set
//	requests.go  the changes of owners that only an operator makes
//	stop.go      when a stopping instance may close
//	queue.go     whether to restart a partition move when more owners begin to stop
//	priority.go  whether a move makes way for the replacement of lost owners, with or without a policy
//	instance.go  what each member reports about itself
//
// The functions are pure. Their inputs are an epoch and the members' reports for that epoch. Package move collects
// the reports and proposes the result. See internal/repair/move/DESIGN.md for the rationale.
package fleet
