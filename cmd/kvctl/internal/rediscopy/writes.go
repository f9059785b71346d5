package rediscopy

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
)

// This file notices writes to the server during a comparison, which reads each key only once.

// writeCommands lists the commands that can change or create a key. Redis counts those in a script or a transaction
// under their own names.
var writeCommands = strings.Fields(`
	append bitfield bitop blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin copy decr decrby del delex
	delifeq expire expireat flushall flushdb geoadd geosearchstore getdel getex getset hdel hexpire hexpireat hgetdel
	hgetex hincrby hincrbyfloat hmset hpersist hpexpire hpexpireat hset hsetex hsetnx incr incrby incrbyfloat linsert
	lmove lmpop lpop lpush lpushx lrem lset ltrim migrate move mset msetex msetnx persist pexpire pexpireat pfadd
	pfmerge psetex rename renamenx restore restore-asking rpop rpoplpush rpush rpushx sadd sdiffstore set setbit setex
	setnx setrange sinterstore smove spop srem sunionstore swapdb unlink xadd xdel xtrim zadd zdiffstore zincrby
	zinterstore zmpop zpopmax zpopmin zrangestore zrem zremrangebylex zremrangebyrank zremrangebyscore zunionstore`)

var errStatisticsReset = errors.New("its statistics were reset")

// writeCounts holds the statistics of the server or of all primaries that show writes.
type writeCounts struct {
	// calls counts the calls of each command. It is nil if callsErr is set.
	calls    map[string]int64
	callsErr error
	// unsavedChanges holds the number of changes since each server's last snapshot, by address. It includes those of
	// commands that writeCommands lacks, but each snapshot resets it.
	unsavedChanges map[string]int64
}

func (c *Client) countWrites(ctx context.Context) writeCounts {
	const field = "rdb_changes_since_last_save"
	counts := writeCounts{unsavedChanges: map[string]int64{}}
	counts.calls, counts.callsErr = c.countCalls(ctx)
	// The calls suffice if the server lacks this field.
	servers, _ := c.readInfo(ctx, "persistence", field)
	for addr, info := range servers {
		counts.unsavedChanges[addr], _ = strconv.ParseInt(info[field], 10, 64)
	}
	return counts
}

// describeWritesBetween returns a note if the server was written between two counts, or may have been.
func describeWritesBetween(before, after writeCounts) (notes []string, wasWritten bool) {
	const (
		subject = "whether Redis was written during the comparison"
		warning = "warning: Redis was written during the comparison (%s), so keys that were equal may differ now"
	)
	var commands []string
	wasReset := false
	if before.callsErr == nil && after.callsErr == nil {
		for _, name := range writeCommands {
			if n := after.calls[name] - before.calls[name]; n > 0 {
				commands = append(commands, fmt.Sprintf("%d %s", n, strings.ToUpper(name)))
			}
		}
		hasDropped := func(name string) bool { return after.calls[name] < before.calls[name] }
		wasReset = slices.ContainsFunc(slices.Collect(maps.Keys(before.calls)), hasDropped)
	}
	var changes int64
	for addr, unsaved := range before.unsavedChanges {
		changes += max(after.unsavedChanges[addr]-unsaved, 0)
	}
	switch {
	case commands != nil:
		return []string{fmt.Sprintf(warning, strings.Join(commands, ", "))}, true
	case changes > 0:
		return []string{fmt.Sprintf(warning, fmt.Sprintf("changes: %d", changes))}, true
	case before.callsErr != nil:
		return []string{notChecked(subject, before.callsErr)}, false
	case after.callsErr != nil:
		return []string{notChecked(subject, after.callsErr)}, false
	case wasReset:
		return []string{notChecked(subject, errStatisticsReset)}, false
	}
	return nil, false
}
