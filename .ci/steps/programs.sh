# The steps that install third-party programs and test kvstore with them.

# step_install installs the programs that the gateway, service, kvctl and alert tests need.
step_install() {
	local sudo= package=prometheus
	((EUID == 0)) || sudo=sudo
	if ! { command -v curl jq redis-server redis-cli redis-benchmark | awk 'END {exit NR != 5}' && /usr/bin/python3 -c 'import redis, django_redis, cachelib, limits'; }; then
		show $sudo apt-get update -qq
		show $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends curl jq redis-server redis-tools \
			python3-redis python3-django python3-django-redis python3-cachelib python3-limits
	fi
	# Only this program is linked, because the package also has one named redis-server.
	if ! command -v valkey-server >/dev/null; then
		local valkey=${XDG_CACHE_HOME:-$HOME/.cache}/kvstore-valkey
		rm -rf "$valkey"
		show micromamba create -q -y -p "$valkey" -c conda-forge 'valkey-server>=9'
		show $sudo ln -sf "$valkey/bin/valkey-server" /usr/local/bin
	fi
	# These packages are only unpacked, since installing them would start servers.
	make_work
	if ! command -v promtool >/dev/null; then
		show $sudo apt-get update -qq
		[[ -z "$(apt-cache show promtool 2>/dev/null)" ]] || package=promtool # Debian 13 and later package it separately.
		unpack "$package"
		show $sudo install "$work/$package/usr/bin/promtool" /usr/local/bin
	fi
	if ! command -v haproxy >/dev/null || ! command -v nginx >/dev/null; then
		show $sudo apt-get update -qq
		unpack haproxy
		unpack nginx
		# HAProxy needs libraries that a base system lacks. Those of nginx are among them.
		show $sudo env DEBIAN_FRONTEND=noninteractive apt-get satisfy -y -qq --no-install-recommends \
			"$(dpkg-deb -f "$work"/haproxy_*.deb Depends)"
		show $sudo install "$work/haproxy/usr/sbin/haproxy" "$work/nginx/usr/sbin/nginx" /usr/local/bin
	fi
	# The test of the manual's limits would be skipped without these.
	show haproxy -v
	show nginx -v
}

# unpack extracts the files of the Debian package $1 into $work/$1.
unpack() (
	cd "$work"
	show apt-get download -qq "$1"
	dpkg-deb -x "$1"_*.deb "$1"
)

# step_alerts checks that each alert fires when it should, and not on a healthy cluster.
step_alerts() {
	show promtool check rules contrib/monitoring/alerts.yml
	GOGC=$tool_gc show promtool test rules contrib/monitoring/alerts_test.yml
}

# step_libraries tests Redis client libraries in three languages against three kvstore processes. It works in a copy,
# because node_modules contains Go files that other steps would pick up.
step_libraries() {
	make_work
	show go build -C cmd/kvctl -o "$work/kvctl" .
	cp -R contrib/resp/libraries "$work"
	show go test -C contrib/resp/libraries -c -vet=off -o "$work/libraries.test" .
	cd "$work/libraries"
	show npm ci --prefer-offline --ignore-scripts --no-audit --no-fund
	show npm run --silent lint
	KVCTL=$work/kvctl show "$work/libraries.test" -test.v -test.timeout=5m
}

# step_s3 tests the backup archive against a real S3 server on loopback (SeaweedFS from conda-forge).
step_s3() {
	local dir tools=${XDG_CACHE_HOME:-$HOME/.cache}/kvstore-s3-tools
	if ! command -v weed >/dev/null && [[ ! -e $tools/complete ]]; then
		rm -rf "$tools"
		show micromamba create -q -y -p "$tools" -c conda-forge seaweedfs
		touch "$tools/complete"
	fi
	for dir in contrib/s3 cmd/kvctl; do
		show env PATH="$tools/bin:$PATH" KVSTORE_S3=1 go test -C "$dir" -vet=off -count=1 -run RealServer .
	done
}

# step_deploy tests the files in deploy and the commands in docs/deploying.md, with nodes in network namespaces. It needs
# root. Compose and a Kubernetes API server come from conda-forge.
step_deploy() {
	local sudo= verbose= tools=${XDG_CACHE_HOME:-$HOME/.cache}/kvstore-deploy-tools
	[[ $run_size != torture ]] || verbose=-v
	((EUID == 0)) || sudo=sudo
	if ! $sudo sh -c 'for name in ip openssl curl systemd-analyze; do command -v $name || exit; done' >/dev/null; then
		show $sudo apt-get update -qq
		show $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends iproute2 openssl curl systemd
	fi
	command -v promtool >/dev/null || step_install
	if ! command -v micromamba >/dev/null; then
		echo 'micromamba is missing, so the tests with Compose and Kubernetes run only if those are installed'
	elif [[ ! -e $tools/complete ]]; then
		rm -rf "$tools"
		show micromamba create -q -y -p "$tools" -c conda-forge docker-compose kubernetes-server kubernetes-client etcd
		touch "$tools/complete"
	fi
	# The tests mostly wait, so many run in parallel. The size torture adds the remaining scenarios for the shop example.
	# Pods have real-time deadlines and request CPU, so this step gets priority over concurrent steps.
	show $sudo nice -n -10 env PATH="$tools/bin:$PATH:/usr/sbin:/sbin" KVSTORE_DEPLOY=1 KVTEST_SIZE="$run_size" \
		go test -tags=system $verbose -vet=off -count=1 -parallel 10 -timeout 30m ./deploy/test
}

# step_power simulates power cuts on ext4, XFS and btrfs. It needs root, /dev/fuse and loop devices. A test that lacks
# a prerequisite reports it and is skipped, so the step continues without root or after a failed installation.
step_power() {
	local sudo= path=$PATH:/usr/sbin:/sbin timeout=10m
	if ((EUID != 0)) && sudo -n true 2>/dev/null; then
		sudo=sudo
	fi
	if ! PATH=$path command -v mkfs.ext4 mkfs.xfs mkfs.btrfs | awk 'END {exit NR != 3}'; then
		show $sudo apt-get update -qq || true
		show $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends e2fsprogs xfsprogs btrfs-progs || true
	fi
	[[ $run_size != torture ]] || timeout=4h
	make_work
	show go test -c -vet=off -o "$work/power.test" ./internal/test/power
	[[ -e $work/power.test ]] || return 0 # The tests exist only on Linux.
	show $sudo env PATH="$path" KVSTORE_POWER=1 KVTEST_SIZE="$run_size" "$work/power.test" -test.v -test.timeout="$timeout"
}

# The demo kills a process under load and exits non-zero when a write was lost.
step_demo() {
	show go run ./examples/cluster -headless -files "$DEMO_FILES"
}

# step_console tests the web console and the demo's buttons in Chromium. It lints and runs the scripts in a copy, to
# keep node_modules out of the work tree.
step_console() {
	local sudo=
	((EUID == 0)) || sudo=sudo
	if [[ -z "${CHROMIUM-}" ]] && ! command -v chromium >/dev/null; then
		show $sudo apt-get update -qq
		show $sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends chromium fonts-liberation
	fi
	make_work
	export STAGE=$work/stage DEMO=$work/demo KVCTL=$work/kvctl
	show go build -o "$STAGE" ./admin/testdata/stage
	show go build -o "$DEMO" ./examples/cluster
	show go build -C cmd/kvctl -o "$KVCTL" .
	cp -R admin examples "$work"
	awk '/^```/ {inside = $0 == "```js" && !blocks++; next} inside' docs/http.md >"$work/admin/browser/watch.js"
	cd "$work"
	mv admin/browser/{.npmrc,package.json,package-lock.json,eslint.config.js,tsconfig.json} .
	show npm ci --prefer-offline --ignore-scripts --no-audit --no-fund
	show npm run --silent lint
	show node --test --test-concurrency=2 --test-reporter=spec admin/browser/*.test.js examples/cluster/internal/rig/*.test.js
}
