# Runs the CI steps, times them, and reports failures.

# run_all runs the named steps, or all steps if none is named, and reports which failed.
run_all() {
	local failed=()
	make_work
	echo "$(go version), $cores CPUs, commit $(git rev-parse --short HEAD 2>/dev/null || echo unknown)"
	if (($# > 0)); then
		run_steps 0 "$@"
	else
		# Use a pipeline instead of a background job, so that Ctrl-C stops both lists of steps.
		run_steps 5 "${computing[@]}" >"$work/computing" | run_steps 0 "${waiting[@]}"
		cat "$work/computing"
		run_steps 0 costs test
		set -- "${computing[@]}" "${waiting[@]}" costs test
	fi
	for step in "$@"; do
		[[ -e $work/$step.ok ]] || failed+=("$step")
	done
	if ((${#failed[@]} > 0)); then
		for step in "${failed[@]}"; do
			printf '\n== what failed in %s\n' "$step"
			failures <"$work/$step"
		done
		printf '\nFAIL: %s\n' "${failed[*]}"
		return 1
	fi
	echo "all steps ok, $SECONDS s"
}

# run_steps runs the steps $2... in order with the niceness $1. In CI, each step times out when CI_BUDGET is used up.
run_steps() {
	local step status limit TIMEFORMAT='%0R s, %P %% of a core'
	for step in "${@:2}"; do
		status=0 limit=()
		if [[ -n "${CI-}" ]]; then
			limit=(timeout --kill-after=10 "$((CI_BUDGET > SECONDS ? CI_BUDGET - SECONDS : 1))")
		fi
		printf '\n== %s\n' "$step"
		{ time nice -n "$1" "${limit[@]}" "${call[@]}" "step_$step" </dev/null 2>&1 | tee "$work/$step" || status=$?; } 2>"$work/$step.time"
		if ((status == 0)); then
			echo "-- $step: ok, $(<"$work/$step.time")"
			touch "$work/$step.ok"
		else
			echo "-- $step: FAILED (exit status $status), $(<"$work/$step.time")"
		fi
	done
}

# failures extracts the failure messages from a step's log, for the summary at the end of the run.
failures() {
	awk '/^ *--- FAIL|^panic: |DATA RACE|Error Trace:/ {left = 8} /^FAIL./ && !left {left = 1} left && shown++ < 60 {print substr($0, 1, 200)} left {left--}'
}
