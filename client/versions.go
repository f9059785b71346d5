package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
)

// This file holds the client's checks of what a node's version supports. Released nodes announce few of their
// capabilities, so most checks infer them from a side effect.
//
// A new capability needs no inference. Give it a named feature bit, like those in internal/cluster/config.go, and
// add a method here that tests the bit.

// supportsWatches is false for nodes up to version 0.2.0.
func (r *route) supportsWatches() bool { return r.Watches }

var errTooOldToWatch = fmt.Errorf("%w: the nodes that answer run version 0.2.0, which has no watches; upgrade one of them",
	errs.Unavailable)

// supportsStrongCalls reports whether the node knows the level Strong, conditions and KeepTTL. They were released
// together with watches. An older node would reject such a request as malformed.
func (r *route) supportsStrongCalls() bool { return r.Watches }

// needsStrongCallSupport reports whether o may be sent only to a node for which supportsStrongCalls is true. It lists
// the options one by one, because any later option needs a later version, and so a check of its own.
func needsStrongCallSupport(o *coord.Options) bool {
	return o.Level == coord.Strong || o.IfAbsent || o.IfUnchanged || o.KeepTTL || o.Touch
}

func strongCallsUnsupportedError(node string) error {
	return fmt.Errorf("%w: the call needs a version later than 0.2.0; upgrade %s, and any other member that is older",
		errs.NotReady, node)
}

// supportsVerifiedAbort reports whether the node may be asked to verify, before it aborts an Update, that the function
// saw the current value. Nodes without watches reject that request.
func (r *route) supportsVerifiedAbort() bool { return r.Watches }

// isAbortConfirmationOfOlderNode reports whether err is how nodes up to version 0.3.0 confirm an aborted Update.
func isAbortConfirmationOfOlderNode(err error) bool { return errors.Is(err, context.Canceled) }

// shortReadsOfOlderNodes is how many multi-key reads a node up to version 0.6.0 runs concurrently for one connection.
const shortReadsOfOlderNodes = 4

func (r *route) maxShortReads() int32 { return cmp.Or(r.ShortReads, shortReadsOfOlderNodes) }

// isUnknownMutationFormat reports whether a node has refused a change of a counter, set or map because it cannot
// decode it. Only the text distinguishes that from other invalid requests.
func isUnknownMutationFormat(err error) bool {
	return errors.Is(err, errs.Invalid) && strings.Contains(err.Error(), "unknown format")
}

func mutationUnsupportedError(node string) error {
	return fmt.Errorf("%w: the version of node %s cannot let a counter, set or map expire, or return the result of a change; upgrade it",
		errs.NotReady, node)
}

// isUnknownOperation reports whether a node has refused a request because it does not know the operation. It applies
// only to requests without arguments that could be invalid.
func isUnknownOperation(err error) bool {
	return errors.Is(err, errs.Invalid) && !errors.Is(err, ErrDenied)
}

func compactUnsupportedError(node string) error {
	return fmt.Errorf("%w: member %s runs an older release, which cannot compact; upgrade it first", errs.NotReady, node)
}

var errReportsUnsupported = fmt.Errorf("%w: the nodes that answer run version 0.6.0 or older, which has no reports; upgrade them",
	errs.NotReady)

// supportsKeepReplicas reports whether the node that made the plan knows Change.KeepReplicas. Older nodes leave
// Plan.Replicas unset.
func supportsKeepReplicas(plan *kvstore.Plan) bool { return plan.Replicas != 0 }

// checkSupportsKeepReplicas returns an error if the node is so old that it would ignore Change.KeepReplicas. It
// asks for the plan of an empty change to find out.
func (n Node) checkSupportsKeepReplicas(ctx context.Context) error {
	var p wire.Reply
	t, r, err := n.prepareCall(ctx)
	if err == nil {
		err = t.sendAndReceive(r, &wire.Request{Op: wire.Plan, RequestEntry: wire.RequestEntry{Value: []byte("{}")}}, &p)
	}
	plan, err := decodeJSONReply[kvstore.Plan](&p, err)
	if err == nil && !supportsKeepReplicas(&plan) {
		err = errKeepReplicasUnsupported
	}
	return err
}

var errKeepReplicasUnsupported = errs.Invalidf("the node runs version 0.2.0, which does not know {Change.KeepReplicas|--keep-replicas}; upgrade the members first")

// checkSupportsUpgrade returns an error if the node that reported s predates the Upgrade request. Such a node reports
// no format for its cluster.
func checkSupportsUpgrade(s *kvstore.Status) error {
	if s.Epoch > 0 && s.Format == 0 {
		return fmt.Errorf("%w: format 3 can begin only when all members run a version later than 0.2.0; upgrade %s, and any other that is older",
			errs.NotReady, s.NodeID)
	}
	return nil
}

// isUndecodedMutation reports whether a node has failed to decode a mutation. The client sends only valid mutations,
// so that node must be too old.
func isUndecodedMutation(err error) bool {
	if !errors.Is(err, errs.Invalid) {
		return false
	}
	return strings.Contains(err.Error(), crdt.ErrMalformed.Error()) || strings.Contains(err.Error(), crdt.ErrKind.Error())
}
