#!/usr/bin/env bash
# Runs the demo and the tests on other platforms: windows under Wine, arm64 under qemu, and 386.
#
#   tools/elsewhere.sh [PLATFORM...] [demo] [PACKAGE...]
#   tools/elsewhere.sh windows ./lsm/vfs/... ./transport
#
# The default is all platforms, with the demo and ./... on each. It prints the packages that passed and the
# tests that were skipped, with their reasons. The exit status is 1 if anything failed.
#
# It needs linux/amd64 with user namespaces (Linux 6.7 for the arm64 run), and these Debian 12 packages:
#   apt-get install --no-install-recommends wine64 binutils-mingw-w64-x86-64 qemu-user-static iproute2 jq
#
# Environment variables: ELSEWHERE_FLAGS (extra go test flags, such as -run), KVTEST_SIZE (default: full with -run, so
# that it can name long tests, and otherwise quick) and DEMO_FILES (default 2000).
set -euo pipefail
self=$(realpath "${BASH_SOURCE[0]}")
cd "$(dirname "$self")/.."

wine=/usr/lib/wine/wine64
wineserver=/usr/lib/wine/wineserver64

need() {
	for program; do
		command -v "$program" >/dev/null && continue
		echo "$program is missing; the head of tools/elsewhere.sh says what to install" >&2
		exit 2
	done
}

# start_wine creates a new Wine prefix and adds ProcessPrng, which Go needs and Wine 8 lacks.
start_wine() {
	export WINEPREFIX=$work/wine WINEDEBUG=-all WINEDLLOVERRIDES="mscoree,mshtml="
	mkdir "$WINEPREFIX"
	trap '"$wineserver" -k; "$wineserver" -w' EXIT
	# Start Wine's background programs now. If a test started them, they would inherit its output and go test would wait
	# for them.
	"$wineserver" -p
	"$wine" wineboot -i >"$work/wineboot.log" 2>&1 </dev/null || { cat "$work/wineboot.log"; exit 2; }
	printf 'EXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$work/prng.def"
	x86_64-w64-mingw32-ld --shared -e 0 -o "$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll" "$work/prng.def"
}

# older_removal prints a build overlay that makes os.RemoveAll use its fallback for older Windows in all tests. Wine 8
# lacks the newer deletion API, so every test that uses t.TempDir would fail.
older_removal() {
	go list -tags=system -f '{{if or .TestGoFiles .XTestGoFiles}}{{.Name}} {{.Dir}}{{end}}' "${packages[@]}" | while read -r name dir; do
		cat >"$work/$name.go" <<-EOF
			package $name

			import _ "unsafe"

			//go:linkname olderRemoval internal/syscall/windows.TestDeleteatFallback
			var olderRemoval bool

			func init() { olderRemoval = true }
		EOF
		jq -n --arg test "$dir/wine_test.go" --arg file "$work/$name.go" '{($test): $file}'
	done | jq -s '{Replace: add}'
}

run_demo() {
	go build -trimpath -ldflags=-w -o "$work/demo.exe" ./examples/cluster || return
	if "${emulator[@]}" "$work/demo.exe" -headless -files "${DEMO_FILES:-2000}" -dir "$work/demo" -src "$(go env GOROOT)/src" >"$work/demo.log" 2>&1 </dev/null; then
		echo "$platform: passed  the demo"
		return
	fi
	echo "$platform: FAILED  the demo"
	cat "$work/demo.log"
	return 1
}

# report summarizes the events of go test -json. It prints all output of a failed test and the last line of a skipped
# test.
report() {
	jq -nr --unbuffered --arg platform "$platform" '
		foreach inputs as $e ({};
			"\($e.Package) \($e.Test // "")" as $name
			| .line = null
			| if $e.Action == "output" and ($e.Output | test("^ *(===|---) ") | not) then .said[$name] += [$e.Output]
			elif $e.Action == "build-output" then .line = $e.Output
			elif $e.Action == "pass" and $e.Test == null then .line = "\($platform): passed  \($e.Package)"
			elif $e.Action == "skip" and $e.Test then .line = "\($platform): skipped \($name): \(.said[$name][-1] // "" | sub("^ +"; ""))"
			elif $e.Action == "fail" then
				.line = "\($platform): FAILED  \($name)\n" + ([.said // {} | to_entries[] | select(.key == $name or ($e.Test == null and (.key | startswith($name)))) | .value[]] | add // "")
			else . end
			| if $e.Action | IN("pass", "skip", "fail") then del(.said[$name]) else . end;
			.line // empty | rtrimstr("\n"))'
}

run_tests() {
	local flags=(-ldflags=-w) more
	if [[ $platform == windows ]]; then
		older_removal >"$work/overlay.json" || return
		flags=(-exec "$wine" -overlay "$work/overlay.json" -ldflags='-w -checklinkname=0')
	fi
	[[ ${ELSEWHERE_FLAGS-} != *-run* ]] || export KVTEST_SIZE=${KVTEST_SIZE:-full}
	read -ra more <<<"${ELSEWHERE_FLAGS-}"
	go test -tags=system -json -trimpath -vet=off -count=1 -timeout 2h "${flags[@]}" "${more[@]}" "${packages[@]}" | report
}

# isolate runs as root in new namespaces whose only network is loopback. For arm64 it registers qemu with binfmt_misc,
# in these namespaces only, so that tests can start subprocesses. It then continues as an ordinary user.
isolate() {
	ip link set lo up
	if [[ $platform == arm64 ]]; then
		mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
		cat /usr/lib/binfmt.d/qemu-aarch64.conf >/proc/sys/fs/binfmt_misc/register
	fi
	ELSEWHERE_STAGE=run exec unshare --map-user=1000 --map-group=1000 bash "$self" "$@"
}

run() {
	local failed=0 emulator=()
	export CGO_ENABLED=0 GOOS=linux GOARCH=$platform
	if [[ $platform == windows ]]; then
		GOOS=windows GOARCH=amd64 emulator=("$wine")
		start_wine
	fi
	if [[ $demo ]]; then
		run_demo || failed=1
	fi
	if ((${#packages[@]} > 0)); then
		run_tests || failed=1
	fi
	exit "$failed"
}

platforms=() packages=() demo=
for argument; do
	case $argument in
	windows | arm64 | 386) platforms+=("$argument") ;;
	demo) demo=yes ;;
	. | ./*) packages+=("$argument") ;;
	*)
		echo "$argument is unknown; name windows, arm64, 386, demo, or packages such as ./lsm/..." >&2
		exit 2
		;;
	esac
done
((${#platforms[@]} > 0)) || platforms=(windows arm64 386)
[[ $demo || ${#packages[@]} -gt 0 ]] || demo=yes packages=(./...)

platform=${ELSEWHERE_PLATFORM-} work=${ELSEWHERE_WORK-}
case ${ELSEWHERE_STAGE-} in
isolate) isolate "$@" ;;
run) run ;;
esac

need go jq ip unshare
[[ " ${platforms[*]} " != *" windows "* ]] || need "$wine" x86_64-w64-mingw32-ld
[[ " ${platforms[*]} " != *" arm64 "* ]] || need qemu-aarch64-static
go mod download # The namespaces have no network access.
top=$(mktemp -d)
trap 'rm -rf "$top"' EXIT
status=0
for platform in "${platforms[@]}"; do
	mkdir "$top/$platform"
	# Wine keeps its server's socket below TMPDIR.
	ELSEWHERE_STAGE=isolate ELSEWHERE_PLATFORM=$platform ELSEWHERE_WORK=$top/$platform TMPDIR=$top/$platform \
		unshare --map-root-user --net --mount bash "$self" "$@" || status=1
done
exit "$status"
