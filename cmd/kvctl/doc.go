// Kvctl runs a kvstore node, and works with the keys and members of a cluster.
// docs/kvctl.md is its manual, and DESIGN.md has the rare cases.
//
// For example, 'kvctl del --prefix a/ --yes' takes this path. rootCommand parses the flags, and delCommand validates
// them. withCluster connects. bulkDelete reads the keys from selection.scan, deletes them in batches, and prints the
// total through an output. If it fails, main prints the error and exits with its exitCode.
//
// Shared by all commands:
//
//	main.go           the command tree, and the end of every run
//	flags.go          flag types
//	arguments.go      refusing or reporting arguments that would be ignored
//	settings.go       flags from variables and config files
//	yaml.go           syntax errors and JSON escapes in YAML files
//	remote.go         connecting to a cluster
//	tls.go            certificate files
//	secrets.go        secrets that are saved as UTF-16
//	retry.go          retrying transient failures
//	output.go         results, notes and progress, as text or JSON
//	shell.go          the command with which a dry run ends
//	exit.go           exit codes
//
// Keys:
//
//	keys.go           get, put and scan
//	conditions.go     conditional writes, and touch
//	item.go           printing an item
//	group.go          --group, and counting groups
//	selection.go      choosing keys by prefix or group
//	del.go            del
//	del_locks.go      finding held locks in a bulk delete
//	watch.go          watch
//	lock.go           lock
//	job_unix.go       running and signalling the command of a lock
//	job_other.go      the same without Unix signals
//	job_linux.go      finding that command's processes
//	job_nolinux.go    the same without /proc
//	job_watchdog.go   stopping that command if kvctl dies
//
// Copies, whose file formats are in internal/records, and whose Redis side is in internal/rediscopy:
//
//	import.go         import, and storing records
//	import_redis.go   import from Redis
//	export.go         export to a file
//	export_redis.go   export to Redis
//	redis.go          the flags and checks of both directions
//	verify.go         --verify
//	key_list.go       --keys-from
//	clock.go          the nodes' time, by which expiries are converted
//	refusals.go       summaries of refused records
//
// Backups:
//
//	backup.go         checkpoint and backup
//	restore.go        restore, and check of directories
//	archive.go        the flags of an archive, and --from
//	archive_check.go  check of an archive
//	undo.go           undo
//
// The cluster:
//
//	inspect.go        status, ring and explain
//	reports.go        top, slow and usage
//	members.go        plan, change, abort, leave, remove and recover
//	members_wait.go   wait
//	maintenance.go    repair and upgrade
//	compact.go        compact
//	bench.go          bench
//
// A node:
//
//	serve.go          serve
//	config.go         its flags
//	warnings.go       settings that probably do not do what was meant
//	address.go        default addresses
//	grants.go         the grants file
//	autoscale.go      --autoscale
//	heap.go           the memory limit of the process
//	metrics.go        the metrics of the process
package main
