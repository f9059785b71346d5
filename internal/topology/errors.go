package topology

import (
	"errors"
	"fmt"
)

// These errors are the reasons for refusing a join. Effects.Refused wraps one of them.
var (
	// ErrNameTaken means that the joining node's ID belongs to an existing member, which is alive or cannot be
	// replaced. Choose another ID, or stop that member first.
	ErrNameTaken = errors.New("topology: the node id belongs to another data directory")
	// ErrTooManyLost means that this node cannot rejoin with an empty data directory yet. Other owners of its
	// partitions have lost their data too, and together they would form a majority. The node is admitted once one
	// of them has recovered.
	ErrTooManyLost = errors.New("topology: too many owners of one partition have lost their directories; " +
		"if one of the old directories is still there, start its node with it")
	// ErrWrongCluster means that the seed belongs to a cluster with another name. Correct the seeds or the name.
	ErrWrongCluster = errors.New("topology: the seed belongs to another cluster; check the seeds and the cluster name")
	// ErrIncompatible means that the cluster cannot admit this node as it is. The error text gives the reason.
	ErrIncompatible = errors.New("topology: the cluster cannot accept this node")
)

// refusals maps wire codes to errors. New codes may only be appended. Code 1 is no longer used.
var refusals = [...]error{2: ErrNameTaken, 3: ErrWrongCluster, 4: ErrIncompatible, 5: ErrTooManyLost}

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
