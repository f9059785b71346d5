# The steps that check compatibility with released versions and rehearse a release.

# step_released checks that programs which follow the last release's manual still build. No promised name of the store
# or a contrib module may change incompatibly.
step_released() {
	local status=0 dir module changes
	export GOGC=$tool_gc
	make_work
	mkdir "$work/released"
	tools/released.sh "$work/released" || status=$?
	((status != 3)) || return 0 # Outside CI, skip the step in a clone without history.
	((status == 0))
	show go build -C tools -o "$work/apidiff" golang.org/x/exp/cmd/apidiff
	for dir in . contrib/resp contrib/s3 contrib/telemetry; do
		module=$(go list -C "$dir" -m)
		(cd "$work/released/$dir" && show "$work/apidiff" -m -w "$work/api" "$module") 2>&1 | sed '/^Ignoring/d'
		changes=$( (cd "$dir" && "$work/apidiff" -m -incompatible "$work/api" "$module") | promised_changes "$dir")
		if [[ -n "$changes" ]]; then
			printf 'programs of the released version may not build:\n%s\n' "$changes"
			return 1
		fi
	done
}

# promised_changes keeps the lines of apidiff, for the module in the directory $1, that are about a promised name.
# TestAPI reports the names that are gone, also those of a removed package.
promised_changes() {
	awk -v module="$1" 'NR == FNR {promised[$0]; next}
		{
			name = $2
			gsub(/\[[^]]*\]|[(*),:]/, "", name)
			if (sub(/^\.\//, "", name)) {
				name = (module == "." ? "" : module "/") name
			} else {
				name = (module == "." ? "kvstore" : module) "." name
			}
		}
		name in promised' internal/test/archtest/testdata/promised.txt -
}

# step_regress is the short form of `make regress`. Other steps run the old tests that nobody has edited.
step_regress() {
	local status=0
	make_work
	tools/released.sh "$work" || status=$?
	((status != 3)) || return 0 # Skip the step in a clone without history.
	((status == 0))
	show go run -C tools ./regress -edited -seeds 100
}

# step_release releases a renamed copy of the repository and installs kvctl and contrib/resp from it. It runs in `make
# torture` and before a real release.
step_release() {
	show tools/release_test.sh
}
