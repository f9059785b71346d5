package topology

import (
	"errors"
	"fmt"
)

// Why a join is refused. Effects.Refused wraps one of them.
var (
	// ErrHasData: the cluster has accepted a write, and the joiner or a member cannot move data.
	ErrHasData = errors.New("topology: the cluster already holds data, and takes a new node only when that node and all members run a version later than 0.1.0; upgrade, start or remove those that are older or down")
	// ErrNameTaken: a member that is alive, or that nobody can stand in for, has this node
	// id and another data directory. Choose another id, or end that member first.
	ErrNameTaken = errors.New("topology: the node id is that of another data directory")
	// ErrTooManyLost: with this one, most owners of a partition would have lost their
	// directories. It is let in when another one has its data back, or is there again.
	ErrTooManyLost = errors.New("topology: too many owners of one partition have lost their directories; if one of the old directories is still there, start its node with it")
	// ErrWrongCluster: the seed belongs to a cluster of another name. Correct the seeds or the name.
	ErrWrongCluster = errors.New("topology: the seed belongs to another cluster, check the seeds and the cluster name")
	// ErrIncompatible: the cluster cannot take this node as it is; the text says why.
	ErrIncompatible = errors.New("topology: the cluster cannot take this node")
)

// ErrOlderMembers refuses the first epoch of a format. Its text is followed by their ids.
var ErrOlderMembers = errors.New("topology: members can change only when all run a version later than 0.1.0; upgrade, start or remove these")

// An olderMembersError is ErrOlderMembers in the words of a later format.
type olderMembersError string

func (olderMembersError) Is(target error) bool { return target == ErrOlderMembers }
func (e olderMembersError) Error() string      { return string(e) }

const (
	errNoBallots olderMembersError = "conditions, locks and the level strong need format 3, which can begin only when all members are known to run a version later than 0.2.0; upgrade, start or remove these"
	errNoRoles   olderMembersError = "standbys need format 4, which can begin only when all members are known to run a version later than 0.3.0; upgrade, start or remove these"
)

// refusals by their code on the wire. Append only.
var refusals = [...]error{1: ErrHasData, 2: ErrNameTaken, 3: ErrWrongCluster, 4: ErrIncompatible, 5: ErrTooManyLost}

func refusalCode(err error) byte {
	for code, r := range refusals {
		if r != nil && errors.Is(err, r) {
			return byte(code)
		}
	}
	return 4
}

// refusalError is the error for a code; unknown ones come from a later version.
func refusalError(code byte, text string) error {
	err := ErrIncompatible
	if int(code) < len(refusals) && refusals[code] != nil {
		err = refusals[code]
	}
	if text == "" {
		return err
	}
	return fmt.Errorf("%w: %s", err, text)
}
