# The steps that hold this version to the released ones, and try a release.

# Programs written against the newest release, and so against all, build with this version: no
# exported name of the store or of a module in contrib is gone or means something else.
step_released() {
	local status=0 dir module changes flags
	make_work
	mkdir "$work/released"
	tools/released.sh "$work/released" || status=$?
	((status != 3)) || return 0 # a clone without history
	((status == 0))
	show go build -C tools -o "$work/apidiff" golang.org/x/exp/cmd/apidiff
	for dir in . contrib/resp contrib/s3 contrib/telemetry; do
		module=$(go list -C "$dir" -m)
		flags=
		if [[ $dir != . ]]; then
			# On the present store, all that the module imports is compiled for other steps anyway.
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

# A renamed copy is released, and kvctl and contrib/resp are installed from it. This step is for
# `make torture`, and for the day of a release.
step_release() {
	show tools/release_test.sh
}
