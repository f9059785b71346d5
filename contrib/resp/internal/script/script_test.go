package script

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// What scripts answer is compared with Redis in package resp.

func evaluate(ctx context.Context, source string) (any, error) {
	s, err := compile([]byte(source))
	if err != nil {
		return nil, err
	}
	return s.Run(ctx, nil, nil, func(args [][]byte) (any, error) { return string(args[0]), nil })
}

// requireStopped checks that an error names a limit and the script.
func requireStopped(t *testing.T, why limitError, err error, source string) {
	t.Helper()
	require.ErrorContains(t, err, string(why)+"; script: "+shaOf([]byte(source)), source)
}

func TestScriptsReachNothingOutside(t *testing.T) {
	reply, err := evaluate(t.Context(), "local all = {} for name in pairs(_G) do all[#all + 1] = name end table.sort(all) return table.concat(all, ' ')")
	require.NoError(t, err)
	require.Equal(t, "ARGV KEYS _G _VERSION assert bit cjson error getmetatable ipairs math next pairs pcall rawequal rawget rawset redis select "+
		"setmetatable string table tonumber tostring type unpack xpcall", reply)
	for _, name := range []string{"os", "io", "require", "dofile", "loadstring", "print", "debug", "coroutine", "getfenv"} {
		reply, err := evaluate(t.Context(), "return "+name)
		require.Contains(t, fmt.Sprint(reply, err), "global variable '"+name+"'")
	}
}

func TestRunsShareNothing(t *testing.T) {
	s, err := compile([]byte("for _, t in ipairs{KEYS, _G, getmetatable(_G), getmetatable(''), string, table, math, bit, cjson, redis} do " +
		"if rawget(t, 'mark') or rawget(t, 1) then return 1 end " +
		"pcall(function() t.mark = 1 end) pcall(rawset, t, 'mark', 1) pcall(table.insert, t, 1) end"))
	require.NoError(t, err)
	for range 2 {
		reply, err := s.Run(t.Context(), nil, nil, nil)
		require.NoError(t, err)
		require.Nil(t, reply)
	}
}

func TestStepsAreLimited(t *testing.T) {
	for _, source := range []string{
		"while true do end",
		"while true do pcall(function() while true do end end) end",
		"xpcall(function() error() end, function() while true do end end)",
		"local function f() return f() end f()",
		"while true do redis.call('') end",
		"string.find(('a'):rep(40), ('a*'):rep(40) .. 'b')",
		"string.match(('a'):rep(1e6), '.-b')",
		"string.gsub(('('):rep(1e6), '%b()', '')",
		"for _ in string.gmatch(('a'):rep(1e5), '[' .. ('b'):rep(1e5) .. ']') do end",
		"local s, t = ('a'):rep(1e6), {} for i = 1, 1e4 do t[i] = s end table.sort(t)",
		"table.insert({}, -2e9, 1)",
		"local t = {} for i = 1, 1e5 do t[i] = i end for i = 1, 1e5 do t[i] = nil end while true do next(t) end",
		"local s, t = ('a'):rep(1e6), {a = 1} while true do local _ = t[s] end",
		"local s = ('1'):rep(1e6) while true do local _ = s + 1 end",
		"local a, b = ('a'):rep(1e6), ('a'):rep(1e6) while a == b do end",
		"local t = {} for i = 1, 5000 do t[i] = i end while true do select('#', unpack(t)) end",
	} {
		_, err := evaluate(t.Context(), source)
		requireStopped(t, errSteps, err, source)
	}
}

func TestMemoryIsLimited(t *testing.T) {
	const large = "local s, t = ('a'):rep(1e6), {} "
	for _, source := range []string{
		"return ('a'):rep(2e9)",
		"pcall(string.rep, 'abcd', 1e9) return 1",
		"local s = 'a' while true do s = s .. s end",
		large + "for i = 1, 1e5 do t[i] = s end return table.concat(t)",
		large + "for i = 1, 1e5 do t[i] = s end return t",
		large + "for i = 1, 1e5 do t[i] = s end return cjson.encode(t)",
		large + "for i = 1, 1e5 do t[i] = s:upper() end",
		large + "for i = 1, 1e5 do t[i] = ('%s!'):format(s) end",
		large + "for i = 1, 1e5 do t[i] = {pcall(error, s)} end",
		large + "for i = 1, 1e5 do t[i] = redis.call(s) end",
		large + "return s:gsub('a', s)",
		"return cjson.decode('[' .. ('{},'):rep(1e6) .. '{}]')",
		"local t = {} for i = 1, 1e9 do t[-i] = i end",
		"local t while true do t = {t} end",
		"local f while true do local g = f f = function() return g end end",
		"local f while true do local g = f local function h() return g end f = h end",
		"local function f(...) local t while true do t = {t, ...} end end f(unpack({}, 1, 5000))",
		"local t = {} for i = 1, 60 do t = {t, t} end return t",
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := evaluate(t.Context(), source)
		runtime.ReadMemStats(&after)
		requireStopped(t, errMemory, err, source)
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(8*maxBytes), source) // with the garbage of growing
	}
}

func TestFarKeysAndTailCallsTakeNoMemory(t *testing.T) {
	for _, source := range []string{
		"local t = {[6e7] = 1} t[5e7] = 1 rawset(t, 4e7, 1) table.insert(t, 3e7, 1) redis.call('')",
		"local function f(n) if n == 0 then return redis.call('') end return f(n - 1) end f(2e5)",
	} {
		s, err := compile([]byte(source))
		require.NoError(t, err)
		var before, during runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err = s.Run(t.Context(), nil, nil, func([][]byte) (any, error) {
			runtime.GC()
			runtime.ReadMemStats(&during)
			return nil, nil
		})
		require.NoError(t, err)
		require.NotZero(t, during.HeapAlloc, source)
		require.Less(t, during.HeapAlloc+during.StackInuse, before.HeapAlloc+before.StackInuse+1<<20, source)
	}
}

func TestTheStackStaysSmall(t *testing.T) {
	for _, body := range []string{
		"return 1 + f()",
		"local t = " + strings.Repeat("{", 150) + "f()" + strings.Repeat("}", 150),
		"local n = f()" + strings.Repeat(" + 1", 900),
		"type(" + strings.Repeat("type(", 150) + "f()" + strings.Repeat(")", 151),
		strings.Repeat("for _ in pairs{1} do ", 40) + "f()" + strings.Repeat(" end", 40),
	} {
		source := "local function f() redis.call('') " + body + " end f()"
		s, err := compile([]byte(source))
		require.NoError(t, err)
		var now runtime.MemStats
		most, calls := uint64(0), 0
		_, err = s.Run(t.Context(), nil, nil, func([][]byte) (any, error) {
			if calls++; calls < 300 || calls%50 == 0 {
				runtime.ReadMemStats(&now)
				most = max(most, now.StackInuse)
			}
			return nil, nil
		})
		requireStopped(t, errDepth, err, source)
		require.Less(t, most, uint64(maxBytes), "%.80s", source)
	}
}

// A script that caught one of these would go on with another value than in Redis.
func TestWhatOnlyFailsHereCannotBeCaught(t *testing.T) {
	for _, body := range []string{
		"return cmsgpack.pack(1)",
		"local function f(n) return n > 0 and 1 + f(n - 1) or 0 end return f(15000)",
		"return ('a'):rep(300):match(('a?'):rep(300))",
	} {
		_, err := evaluate(t.Context(), "return pcall(function() "+body+" end)")
		require.ErrorContains(t, err, "was stopped", body)
	}
}

func TestDepthIsLimited(t *testing.T) {
	for source, want := range map[string]string{
		"local function f() return 1 + f() end f()":                                 "overflow",
		"local function f() assert(pcall(f)) end f()":                               "overflow",
		"return setmetatable({}, {__index = function(t, k) return t[k] + 1 end}).x": "overflow",
		"local function f() return (('a'):gsub('a', f)) end f()":                    "overflow",
		"return unpack({}, 1, 1e9)":                                                 "too many results",
		"return ('a'):rep(1e5):byte(1, -1)":                                         "overflow",
		"return ('a'):rep(1e5):match(('a?'):rep(1e5))":                              "too complex",
		"local t = {} t[1] = t return t":                                            "nested too deeply",
		"local t = {} t[1] = t return cjson.encode(t)":                              "excessive nesting",
		"return cjson.decode(('['):rep(1e6))":                                       "too many nested",
		"return " + strings.Repeat("{", 20_000) + strings.Repeat("}", 20_000):       "syntax levels",
		"return a" + strings.Repeat("+1", 20_000):                                   "syntax levels",
		strings.Repeat("do ", 5000) + strings.Repeat("end ", 5000):                  "syntax levels",
		"return 1" + strings.Repeat(",1", 20_000):                                   "too complex",
		"return '" + strings.Repeat("a", maxSourceBytes) + "'":                      "at most",
		"::again:: goto again":                                                      "unexpected symbol",
	} {
		reply, err := evaluate(t.Context(), source)
		require.Contains(t, fmt.Sprint(reply, err), want, "%.80s", source)
	}
}

func TestContextAndCommandsStopAScript(t *testing.T) {
	s, err := compile([]byte("while true do pcall(redis.pcall, 'x') end"))
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	_, err = s.Run(ctx, nil, nil, func([][]byte) (any, error) { cancel(); return nil, nil })
	require.ErrorContains(t, err, "out of time; script: "+s.SHA)
	refusal := errors.New("no")
	_, err = s.Run(t.Context(), nil, nil, func([][]byte) (any, error) { return nil, refusal })
	require.Equal(t, refusal, err)
}

func TestErrorsInviteNoRepetition(t *testing.T) {
	for _, source := range []string{"return {err = 'TRYAGAIN x'}", "error({err = 'MOVED 1 a:1'})", "return redis.error_reply('NOSCRIPT x')", "error('a -READONLY b')"} {
		reply, err := evaluate(t.Context(), source)
		require.NoError(t, err)
		require.Regexp(t, "^ERR ", reply)
		require.NotContains(t, reply, "-READONLY ")
	}
}

func TestCacheKeepsWhatWasUsedLast(t *testing.T) {
	var c Cache
	load := func(i int) *Script {
		s, err := c.Load(fmt.Appendf(nil, "return %d --%s", i, strings.Repeat("x", 60_000)))
		require.NoError(t, err)
		return s
	}
	used, unused := load(0), load(1)
	for i := 2; i < 50; i++ {
		load(i)
		require.Same(t, used, c.Find(used.SHA))
	}
	require.Nil(t, c.Find(unused.SHA))
	require.LessOrEqual(t, c.mu.bytes, maxCacheBytes)
	c.Flush()
	require.Nil(t, c.Find(used.SHA))
}
