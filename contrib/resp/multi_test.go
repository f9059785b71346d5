package resp

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
)

// watchedWrites has every write command, with arguments that change nothing in at least one of watchedStates. It omits a SET
// whose expiry has passed, on which Redis and Valkey disagree.
const watchedWrites = "DEL K;DEL K K;DEL K other;UNLINK K;GETDEL K;SADD K a;SADD K a b;SADD K a z;SREM K z;SREM K a;" +
	"SET K 5;SET K 5 NX;SET K 5 XX;SET K 5 NX GET;SET K 5 XX GET;SET K 5 KEEPTTL;SET K 5 EX 0;SETEX K 9000 5;" +
	"PSETEX K 9000000 5;MSET K 5;SETNX K 5;MSETNX K 5;GETSET K 5;APPEND K \"\";INCRBYFLOAT K 0;" +
	"GETEX K;GETEX K PERSIST;GETEX K EXAT 4000000000;INCR K;DECR K;INCRBY K 0;DECRBY K 0;INCRBY K x;" +
	"HSET K f 5;HMSET K f 5;HSETNX K f 5;HDEL K z;HINCRBY K f 0;HINCRBYFLOAT K f 0;" +
	"PERSIST K;EXPIRE K 9000 NX;EXPIRE K 9000 XX;EXPIRE K 0;PEXPIRE K 9000000 GT;EXPIREAT K 4000000000;PEXPIREAT K 4000000000000 LT"

var watchedStates = []string{"", "SET K 5;DEL K", "SET K 5", "SET K x", "SET K 5 EXAT 4000000000", "INCRBY K 5", "SADD K a b",
	"SADD K a b;EXPIREAT K 4000000000", "SADD K a;SREM K a", "HSET K f 5", "HSET K f 5;HDEL K f"}

func TestOwnWritesAbortExecAsInRedis(t *testing.T) {
	writes := strings.Split(watchedWrites, ";")
	for _, name := range slices.Sorted(maps.Keys(commandsByName)) {
		if c := commandsByName[name]; c.hasFlag(flagWrites) && !c.hasFlag(flagUnsupported|flagScript|flagTxKey) {
			require.Contains(t, ";"+watchedWrites, ";"+strings.ToUpper(name)+" ")
		}
	}
	for _, line := range slices.Clone(writes) {
		if !strings.Contains(line, "other") {
			writes = append(writes, eval("return redis.pcall('"+strings.NewReplacer(" ", "','", `""`, "").Replace(line)+"')", "1 K"))
		}
	}
	// outcomes reports for each state and write whether the transaction has run.
	outcomes := func(w *wire) map[string]bool {
		ran := map[string]bool{}
		for _, state := range watchedStates {
			for _, write := range writes {
				lines := strings.FieldsFunc(state+";WATCH K;"+write+";MULTI;EXISTS K;EXEC", func(r rune) bool { return r == ';' })
				key := fmt.Sprint("k", len(ran))
				for i := range lines {
					lines[i] = strings.NewReplacer(" K K", " "+key+" "+key, " KEEPTTL", " KEEPTTL", " K", " "+key, "'K'", "'"+key+"'").Replace(lines[i])
				}
				ran[state+" / "+write] = w.pipe(lines...)[len(lines)-1] != "*-1"
			}
		}
		return ran
	}
	servers := map[string]*Server{
		"default":  single(t, nil),
		"LocalOne": single(t, &Options{Write: kvstore.LocalOne}),
		"siblings": listen(t, openNode(t, kvstore.Options{Conflicts: kvstore.KeepSiblings}), nil),
	}
	ours := map[string]map[string]bool{}
	for name, s := range servers {
		ours[name] = outcomes(dial(t, s.Addr()))
	}
	for _, program := range []string{"redis-server", "valkey-server"} {
		t.Run(program, func(t *testing.T) {
			for scenario, want := range outcomes(startProgram(t, program)) {
				for name, got := range ours {
					assert.Equal(t, want, got[scenario], "%s: %s", name, scenario)
				}
			}
		})
	}
}
