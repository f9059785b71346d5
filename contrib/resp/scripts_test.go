package resp

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

var (
	scriptCount = flag.Int("scripts", 3000, "how many generated scripts to compare with Redis")
	scriptSeed  = flag.Uint64("script-seed", 0, "the seed of the first of them")
)

// A grammar has the choices of each rule of testdata/grammar.
type grammar map[string][]string

func readGrammar(t *testing.T) grammar {
	text, err := os.ReadFile("testdata/grammar")
	require.NoError(t, err)
	g, rule := grammar{}, ""
	for line := range strings.Lines(string(text)) {
		if trimmed := strings.TrimSpace(line); line[0] == '\t' {
			g[rule] = append(g[rule], strings.Split(strings.ReplaceAll(trimmed, "¶", "\n"), " | ")...)
		} else if trimmed != "" && line[0] != '#' {
			rule = trimmed
		}
	}
	return g
}

var ruleName = regexp.MustCompile(`@[a-z]+`)

func (g grammar) expand(random *rand.Rand, rule string, depth int) string {
	choice := g[rule][0]
	if depth < 8 {
		choice = g[rule][random.IntN(len(g[rule]))]
	}
	return ruleName.ReplaceAllStringFunc(choice, func(name string) string { return g.expand(random, name[1:], depth+1) })
}

var blamedVariable = regexp.MustCompile(`(?:local|global|upvalue|field|method) '[^']*' \((a \w+ value)\)`)

// unnamed drops the variable that an error blames. Redis guesses that from its byte code, at times wrongly.
func unnamed(reply string) string { return blamedVariable.ReplaceAllString(reply, "$1") }

// startModelRedis starts the Redis whose answers scripts get to the last byte.
func startModelRedis(t *testing.T) *wire {
	theirs := startRedis(t)
	if os.Getenv("CI") == "" && (runtime.GOARCH != "amd64" || !strings.Contains(theirs.do("INFO server"), "redis_version:7.0.")) {
		t.Skip("scripts answer as in Redis 7.0 on x86-64; other versions word errors and round numbers differently")
	}
	return theirs
}

func TestGeneratedScriptsAnswerAsInRedis(t *testing.T) {
	const (
		malformed = "-ERR Error compiling script"
		stopped   = "-ERR the script was stopped"
	)
	g, theirs, ours := readGrammar(t), startModelRedis(t), dial(t, single(t, nil).Addr())
	count, differing, refused, failing := *scriptCount, 0, 0, 0
	if effort.IsRaceRun() {
		count /= 10
	}
	for i := range uint64(count) {
		seed := *scriptSeed + i
		source := g.expand(rand.New(rand.NewPCG(seed, 0)), "script", 0)
		lines := []string{"HELLO " + "23"[seed%2:][:1], eval(source, "0 3 010")}
		if strings.Contains(source, "KEYS") {
			lines = []string{lines[0], "DEL k", eval(source, "1 k 3 010"), "GET k"}
		}
		theirs.SetDeadline(time.Now().Add(long))
		ours.SetDeadline(time.Now().Add(long))
		got := strings.Join(ours.pipe(lines...)[1:], "\n")
		if strings.Contains(got, stopped) { // Redis has no limits, and may take all memory of the machine for this one
			t.Logf("seed %d: %s", seed, got)
			refused++
			continue
		}
		want := strings.Join(theirs.pipe(lines...)[1:], "\n")
		if strings.HasPrefix(want, "-") {
			failing++
		}
		if unnamed(want) != unnamed(got) && !(strings.Contains(want, malformed) && strings.Contains(got, malformed)) {
			t.Errorf("-scripts=1 -script-seed=%d\n%s\nRedis:   %q\nkvstore: %q", seed, source, want, got)
			differing++
			require.Less(t, differing, 20)
		}
	}
	t.Logf("of %d scripts %d fail in Redis, and %d are stopped here", count, failing, refused)
	require.LessOrEqual(t, refused, 1+count/1000)
	require.LessOrEqual(t, failing, 1+count/4, "the grammar makes too few scripts that run to their end")
}

func TestWhatTheLibraryLacksIsNamed(t *testing.T) {
	theirs, ours := startModelRedis(t), dial(t, single(t, nil).Addr())
	names := theirs.do(eval(`local all = {} for name, v in pairs(_G) do
		all[#all + 1] = name
		for field in pairs(type(v) == 'table' and v ~= _G and v or {}) do all[#all + 1] = name .. '.' .. field end
	end return table.concat(all, ' ')`, "0"))
	require.Contains(t, names, "redis.setresp")
	for name := range strings.FieldsSeq(names[1:]) {
		line, global := eval("return select(2, pcall(function() return type("+name+") end))", "0"), strings.Split(name, ".")[0]
		if got := ours.do(line); !strings.Contains(got, "kvstore has no global variable '"+global+"'") {
			require.Equal(t, theirs.do(line), got, name)
		}
	}
	for source, want := range map[string]string{
		"pcall(function() return cmsgpack.pack(1) end)":    "has no global variable 'cmsgpack'",
		"pcall(function() return struct.pack('b', 1) end)": "has no global variable 'struct'",
		"pcall(function() return coroutine.running() end)": "has no global variable 'coroutine'",
		"pcall(redis.setresp, 3)":                          "has no function 'redis.setresp'",
		"pcall(cjson.encode_number_precision, 3)":          "has no function 'cjson.encode_number_precision'",
		"#!lua flags=no-writes\nreturn 1":                  "takes no first line with #!",
	} {
		require.Regexp(t, "^-ERR .*kvstore "+want, ours.do(eval(source, "0")))
	}
}

func TestACommandThatIsLackingStopsTheScript(t *testing.T) {
	c := dial(t, single(t, nil).Addr())
	for call, why := range map[string]string{
		"redis.call('zadd', KEYS[1], '1', 'v')": "ZADD is not supported",
		"redis.pcall('bitcount', KEYS[1])":      `unknown command "BITCOUNT"`,
		"pcall(redis.call, 'keys', '*')":        "KEYS is not allowed in a script",
	} {
		replies := c.pipe(eval("redis.call('set', KEYS[1], 'half') "+call+" return 1", "1 k"), "GET k")
		require.Regexp(t, "^-ERR the script was stopped and has changed nothing: "+why+".* script: [0-9a-f]{40}", replies[0])
		require.Equal(t, "nil", replies[1])
	}
}

func TestAScriptThatRunsOutOfTimeIsBlamed(t *testing.T) {
	patient := single(t, nil)
	hasty := listen(t, patient.db, nil)
	hasty.timeout = 4 * time.Second
	c, other := dial(t, hasty.Addr()), dial(t, patient.Addr())
	// SDIFF reads the whole set and gives nothing, so time ends before steps or memory do.
	require.Equal(t, ":20000", other.do("SADD s "+strings.Join(numbered("%d", 20_000), " ")))
	endless := eval("redis.call('sadd', KEYS[1], 'new') while true do redis.call('sdiff', KEYS[1], KEYS[1]) end", "1 s")
	require.Regexp(t, "^-ERR the script was stopped .* out of time; script: [0-9a-f]{40}, on @user_script:1", c.do(endless))
	require.Regexp(t, "^-ERR the transaction has run out of time", c.pipe("MULTI", endless, "EXEC")[2])
	require.Equal(t, ":20000", other.do("SCARD s"))
}

func TestAStepCostsWhatItsCommandsDo(t *testing.T) {
	// In real time, a long transaction may count as slow, and then allocates a report for each of its commands.
	sim.Run(t, 1, &kvtest.Options{Nodes: 1}, func(c *kvtest.Cluster) {
		w, stop := connect(c.T, c.Node(0).DB())
		defer stop()
		checkStepCosts(c.T, w)
	})
}

func checkStepCosts(t testing.TB, c *wire) {
	for name, forms := range map[string][]string{
		"a hash":   {"HSET k a# x", "HINCRBY k b# 1", "HGET k a#", "HDEL k b#", "HLEN k", "EXPIRE k 100#", "EXISTS k"},
		"a set":    {"SADD k a#", "SADD k b#", "SISMEMBER k a#", "SREM k b#", "SCARD k", "EXPIRE k 100#", "EXISTS k"},
		"a string": {"APPEND k " + strings.Repeat("x", 200), "STRLEN k", "EXPIRE k 100#"},
		"a count":  {"INCRBY k #", "GET k"},
	} {
		// What is allocated stands for the time, which a busy machine would blur.
		cost := func(rounds int) uint64 {
			lines := []string{"DEL k", "MULTI"}
			for i := range rounds {
				for _, form := range forms {
					lines = append(lines, strings.ReplaceAll(form, "#", fmt.Sprint(i)))
				}
			}
			for part := range slices.Chunk(lines, 500) {
				c.pipe(part...)
			}
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			c.Write(encode("EXEC"))
			_, err := c.in.Peek(1)
			runtime.ReadMemStats(&after)
			require.NoError(t, err)
			require.Regexp(t, fmt.Sprintf(`^\*%d [^-]*$`, len(lines)-2), c.reply(), name)
			return after.TotalAlloc - before.TotalAlloc
		}
		small, large := cost(200), cost(800)
		require.Less(t, large, 6*small, name)
	}
}

func TestEditsOfASetInOneStepAreThoseOfRedis(t *testing.T) {
	theirs, ours := startRedis(t), dial(t, single(t, nil).Addr())
	forms := strings.Split("SADD s # #;SADD s #;SREM s # #;SREM s #;SCARD s;SMISMEMBER s # #;EXPIRE s 9000;PERSIST s;INCR s;TYPE s", ";")
	random := rand.New(rand.NewPCG(1, 2))
	for round := range 40 {
		lines := []string{"MULTI"}
		for range 200 {
			line := forms[random.IntN(len(forms))]
			for strings.Contains(line, "#") {
				line = strings.Replace(line, "#", fmt.Sprint(random.IntN(3+2*round)), 1)
			}
			lines = append(lines, line)
		}
		lines = slices.Concat([]string{"SET s x NX", "GETDEL s"}, lines, []string{"EXEC", "SMEMBERS s", "TTL s"})
		lines = slices.DeleteFunc(lines, func(line string) bool { return round < 10 && line == "INCR s" })
		want, got := theirs.pipe(lines...), ours.pipe(lines...)
		for i, line := range lines {
			require.Equal(t, normal(line, want[i]), normal(line, got[i]), "round %d, %s", round, line)
		}
	}
}
