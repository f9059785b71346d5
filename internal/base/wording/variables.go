package wording

import (
	"regexp"
	"strings"
	"sync/atomic"
)

var namesVariables atomic.Bool

// NameVariables makes this process's messages name a node's settings by their environment variables, for every
// audience. Package service calls it, because its operators set neither fields nor flags.
func NameVariables() { namesVariables.Store(true) }

// nodeSetting matches a pair whose text for Go begins with a field of kvstore.Options that has a variable. The flag
// cannot tell, because --weight, for example, is also an argument of 'kvctl change'.
var nodeSetting = regexp.MustCompile(`^\{(Options\.)?(` + strings.Join(strings.Fields(`
	AdminToken Advertise Archive Bootstrap ClientCAs ClientToken Cluster ClusterKey ColdAfter ColdBottom ColdDir Conflicts
	DataCenter Expect GetConfigForClient GossipInterval HintBytes Listen MaxCalls MaxClockOffset MaxKeyBytes MaxRequest
	MaxValueBytes MemoryBytes MoveBytesPerSecond N NodeID Owners Partitions Persistent Proxy Read Rejoin ReplaceAfter
	RestoreFrom SecondAdminToken SecondClientToken SecondClusterKey Seeds SloppyQuorum StopWithin SuspectAfter Sync TLS
	Unencrypted WatchBytes Weight Write Zone as\sClusterID in\sKeys`), "|") + `)\b`)

// serveOnlyFlag matches the flags whose variables a service does not read.
var serveOnlyFlag = regexp.MustCompile(`--(grants|max-connections|redis)\b`)

// WithVariables replaces each pair that names settings of a node with a text that names their variables, or with the
// text for Go if there is no variable. It leaves the other pairs alone.
func WithVariables(textWithAlternatives string) string {
	return choicePattern.ReplaceAllStringFunc(textWithAlternatives, func(pair string) string {
		switch {
		case serveOnlyFlag.MatchString(pair):
			return Go.choose(pair)
		case nodeSetting.MatchString(pair):
			return FlagsToVariables(Kvctl.choose(pair))
		}
		return pair
	})
}

var flagPattern = regexp.MustCompile(`\B--[a-z]+(-[a-z]+)*`)

// FlagsToVariables replaces each flag in text with its variable, such as --node-id with KVSTORE_NODE_ID.
func FlagsToVariables(text string) string {
	return flagPattern.ReplaceAllStringFunc(text, func(flag string) string {
		return "KVSTORE_" + strings.ToUpper(strings.ReplaceAll(flag[2:], "-", "_"))
	})
}
