package topology

import (
	"errors"
	"fmt"
)

// These errors are the reasons for refusing a join. Effects.Refused wraps one of them.
var (
	// ErrHasData means that the cluster already holds data, and the joining node or a member runs a version that
	// cannot rebalance.
	ErrHasData = errors.New("topology: the cluster already holds data, " +
		"and takes a new node only when that node and all members run a version later than 0.1.0; " +
		"upgrade, start or remove those that are older or down")
	// ErrNameTaken means that the joining node's ID belongs to an existing member, which is alive or cannot be
	// replaced. Choose another ID, or stop that member first.
	ErrNameTaken = errors.New("topology: the node id is that of another data directory")
	// ErrTooManyLost means that this node cannot rejoin with an empty data directory yet. Other owners of its
	// partitions have lost their data too, and together they would form a majority. The node is admitted once one
	// of them has recovered.
	ErrTooManyLost = errors.New("topology: too many owners of one partition have lost their directories; " +
		"if one of the old directories is still there, start its node with it")
	// ErrWrongCluster means that the seed belongs to a cluster with another name. Correct the seeds or the name.
	ErrWrongCluster = errors.New("topology: the seed belongs to another cluster, check the seeds and the cluster name")
	// ErrIncompatible means that the cluster cannot admit this node as it is. The error text gives the reason.
	ErrIncompatible = errors.New("topology: the cluster cannot take this node")
)

// ErrOlderMembers is returned if a change needs a newer epoch encoding, and some members may run a version that
// cannot decode it. The error text is followed by the IDs of those members.
var ErrOlderMembers = errors.New("topology: members can change only when all run a version later than 0.1.0; " +
	"upgrade, start or remove these")

// An outdatedMembersError says that a particular feature, such as standbys, requires upgrading some members. It
// matches ErrOlderMembers.
type outdatedMembersError string

func (outdatedMembersError) Is(target error) bool { return target == ErrOlderMembers }
func (e outdatedMembersError) Error() string      { return string(e) }

const (
	errNoBallots outdatedMembersError = "conditions, locks and the level strong need format 3, " +
		"which can begin only when all members are known to run a version later than 0.2.0; upgrade, start or remove these"
	errNoRoles outdatedMembersError = "standbys need format 4, " +
		"which can begin only when all members are known to run a version later than 0.3.0; upgrade, start or remove these"
)

// refusals maps wire codes to errors. New codes may only be appended.
var refusals = [...]error{1: ErrHasData, 2: ErrNameTaken, 3: ErrWrongCluster, 4: ErrIncompatible, 5: ErrTooManyLost}

func joinRefusalCode(err error) byte {
	for code, r := range refusals {
		if r != nil && errors.Is(err, r) {
			return byte(code)
		}
	}
	return 4
}

// joinRefusalError returns the error for a wire code. An unknown code comes from a later version and maps to
// ErrIncompatible.
func joinRefusalError(code byte, text string) error {
	err := ErrIncompatible
	if int(code) < len(refusals) && refusals[code] != nil {
		err = refusals[code]
	}
	if text == "" {
		return err
	}
	return fmt.Errorf("%w: %s", err, text)
}
