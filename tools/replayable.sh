#!/usr/bin/env bash
# "go test" with a Go runtime under which one seed of a simulation gives one history.
#
#   tools/replayable.sh ./internal/test/simulation -run TestSimEverything -kvtest.seed 17
#
# A synctest bubble has virtual time, but the runtime still leaves four things to chance: the order of
# timers of one instant, of the cases of a select and of a map, and when a goroutine is preempted. The
# busier the machine, the more often it is. This script gives the compiler changed copies of the
# runtime's files, by the flag -overlay. The installed ones stay as they are.
#
# GOROUTINE_ORDER=N, for a number N above 0, gives the seed another history, which replays just as exactly. N decides
# the order of timers, of cases and of woken goroutines, and at which mutexes a goroutine is preempted.
#
# The tag "replayable" has kvtest collect garbage only between seeds, since a collection preempts too.
set -euo pipefail

if [[ ! ${GOROUTINE_ORDER:-0} =~ ^[0-9]{1,19}$ ]]; then
	echo "$0: GOROUTINE_ORDER is $GOROUTINE_ORDER; use a number of up to 19 digits, or 0 for the usual order" >&2
	exit 2
fi

source=$(go env GOROOT)/src
# The copies keep their place from run to run, so that the build cache has what was compiled with them.
copies=${XDG_CACHE_HOME:-$HOME/.cache}/kvstore-replayable/$(go env GOVERSION)-$(cksum <"${BASH_SOURCE[0]}" | cut -d ' ' -f 1)

# change applies the sed command $2 to the copy of the file $1, and fails if that changes nothing.
change() {
	local copy=$draft/${1//\//_}
	if [[ ! -e $copy ]]; then
		cat "$source/$1" >"$copy"
		replaced+=("\"$source/$1\": \"$copies/${1//\//_}\"")
	fi
	sed -e "$2" "$copy" >"$draft/changed"
	if cmp -s "$copy" "$draft/changed"; then
		echo "$0: this version of Go has another $1; adapt the command: $2" >&2
		exit 1
	fi
	mv "$draft/changed" "$copy"
}

# vary_goroutine_order makes the scheduler depend on GOROUTINE_ORDER.
vary_goroutine_order() {
	change runtime/synctest.go 's|^import ($|& "internal/bytealg";|'
	cat >>"$draft/runtime_synctest.go" <<-'GO'

		var goroutineOrder uint64

		func init() {
			for _, digit := range gogetenv("GOROUTINE_ORDER") {
				goroutineOrder = 10*goroutineOrder + uint64(digit-'0')
			}
		}

		// runsNext reports whether a woken goroutine goes to the front of the run queue, as it usually does.
		func (b *synctestBubble) runsNext() bool { return goroutineOrder == 0 || b.turns.draw(b.now)%2 == 0 }

		// maybePreempt yields at one in 8, 64 or 512 mutexes. It ignores those of the standard library, so that a
		// new log line does not change the history.
		//
		//go:linkname maybePreempt sync.maybePreempt
		func maybePreempt() {
			b := getg().bubble
			if goroutineOrder == 0 || b == nil {
				return
			}
			var caller [1]uintptr
			callers(2, caller[:])
			name := funcname(findfunc(caller[0]))
			hasDomain := bytealg.IndexByteString(name, '.') < bytealg.IndexByteString(name, '/')
			oneIn := [...]uint64{8, 64, 512}[goroutineOrder%3]
			if hasDomain && b.turns.draw(b.now)%oneIn == 0 {
				goyield()
			}
		}
	GO
	change runtime/proc.go 's/next = next && gp\.bubble != nil/& \&\& gp.bubble.runsNext()/'
	change sync/runtime.go 's/^func throw(string)$/&; func maybePreempt()/'
	change sync/mutex.go 's/^func (m \*Mutex) Lock() {$/& maybePreempt();/'
	change sync/rwmutex.go 's/^func (rw \*RWMutex) R\{0,1\}Lock() {$/& maybePreempt();/'
	# A mutex otherwise changes the order of its waiters after a millisecond of real time.
	change internal/sync/mutex.go 's/starvationThresholdNs = 1e6/starvationThresholdNs = 5e9/'
}

make_copies() {
	replaced=()
	mkdir -p "$(dirname "$copies")"
	draft=$(mktemp -d "$copies.XXXXXX")
	trap 'rm -rf "$draft"' EXIT

	# Each bubble draws the order of timers and cases from a sequence of its own. Other random numbers
	# come from a second one, since code that runs once in a process draws such numbers too.
	change runtime/synctest.go 's/^type synctestBubble struct {$/& orders, numbers, turns bubbleDice;/'
	cat >>"$draft/runtime_synctest.go" <<-'GO'

		// bubbleDice give numbers that depend only on the instant, and on how many were drawn in it.
		type bubbleDice struct{ instant, drawn int64 }

		//go:nosplit
		func (d *bubbleDice) draw(now int64) uint64 {
			if d.instant != now {
				*d = bubbleDice{instant: now}
			}
			d.drawn++
			x := uint64(now) + uint64(d.drawn)*0x9e3779b97f4a7c15 + goroutineOrder*0xd1342543de82ef95
			x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
			x = (x ^ x>>27) * 0x94d049bb133111eb
			return x ^ x>>31
		}

		func drawOrder() uint32 {
			if b := getg().bubble; b != nil {
				return uint32(b.orders.draw(b.now))
			}
			return cheaprand()
		}

		var lastRetake int64
	GO
	change runtime/time.go 's/t\.rand = cheaprand()/t.rand = drawOrder()/'
	change runtime/select.go 's/cheaprandn(uint32(norder + 1))/drawOrder() % uint32(norder+1)/'
	change runtime/rand.go 's/^func rand() uint64 {$/& if b := getg().bubble; b != nil { return b.numbers.draw(b.now) };/'

	# Maps have one hash function, and are walked from their start.
	change internal/runtime/maps/runtime_alg.go 's/bootstrapRand()/0x9e3779b97f4a7c15 * uint64(i+1)/'
	for file in $(cd "$source" && grep -l ', m\.seed[,)]' internal/runtime/maps/*.go | grep -v _test); do
		change "$file" 's/, \(it\.\)\{0,1\}m\.seed\([,)]\)/, 0\2/'
	done
	change internal/runtime/maps/table.go 's/Offset = rand()/Offset = 0/'

	# Only a goroutine that has run for seconds is preempted. Those outside the bubble, which real time
	# wakes, take no place from one inside, and do not shift the turn of one that has yielded.
	change runtime/proc.go 's/^func retake(now int64) uint32 {$/& if now-lastRetake < 5e9 { return 0 }; lastRetake = now;/'
	change runtime/proc.go 's/^func runqput(pp \*p, gp \*g, next bool) {$/& next = next \&\& gp.bubble != nil;/'
	change runtime/proc.go 's/pp\.schedtick%61 == 0 && !sched\.runq\.empty()/& \&\& sched.runq.head.ptr().bubble == nil/'

	vary_goroutine_order

	(IFS=, && echo "{\"Replace\": {${replaced[*]}}}") >"$draft/overlay.json"
	[[ -e $copies ]] || mv "$draft" "$copies"
}

[[ -e $copies ]] || (make_copies)

# A package of contrib/resp, by its directory or its import path, is built in that module.
arguments=()
for argument; do
	if [[ $argument == [!-/]*/contrib/resp/* ]]; then
		cd "$(dirname "${BASH_SOURCE[0]}")/../contrib/resp"
		argument=./${argument#*/contrib/resp/}
	fi
	arguments+=("$argument")
done
# The size full runs the long tests too. With the tag invariants it keeps the small inputs.
export KVTEST_SIZE=${KVTEST_SIZE:-full}
exec go test -overlay="$copies/overlay.json" -tags=invariants,replayable -vet=off "${arguments[@]}"
