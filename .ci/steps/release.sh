# The steps that check compatibility with released versions and rehearse a release.

# step_released checks that programs written for the newest release, and thus for any release, still build. No
# exported name of the store or a contrib module may be removed or changed incompatibly.
step_released() {
	local status=0 dir module changes flags
	export GOGC=$tool_gc
	make_work
	mkdir "$work/released"
	tools/released.sh "$work/released" || status=$?
	((status != 3)) || return 0 # Outside CI, skip the step in a clone without history.
	((status == 0))
	show go build -C tools -o "$work/apidiff" golang.org/x/exp/cmd/apidiff
	for dir in . contrib/resp contrib/s3 contrib/telemetry; do
		module=$(go list -C "$dir" -m)
		flags=
		if [[ $dir != . ]]; then
			# Build the released module against the current store, which other steps compile anyway.
			flags=-mod=mod
			go mod edit -C "$work/released/$dir" -replace "$(go list -m)=$PWD"
			cat "$dir/go.sum" >>"$work/released/$dir/go.sum"
		fi
		(cd "$work/released/$dir" && GOFLAGS="$GOFLAGS $flags" show "$work/apidiff" -m -w "$work/api" "$module") 2>&1 | sed '/^Ignoring/d'
		changes=$(cd "$dir" && "$work/apidiff" -m -incompatible "$work/api" "$module" 2>&1 | sed '/^Ignoring/d')
		if [[ -n "$changes" ]]; then
			printf 'programs of the released version may not build:\n%s\n' "$changes"
			return 1
		fi
	done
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
