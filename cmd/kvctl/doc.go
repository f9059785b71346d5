// Kvctl runs a kvstore node, and works with the keys and members of a cluster.
// docs/kvctl.md is its manual, and DESIGN.md has the reasons and limits.
//
// # Locks
//
// The command lock forwards signals, and holds the lock until its command has ended. A second process, lock-watchdog,
// stops that command if kvctl is killed, or frozen for over a third of --ttl. There are two exceptions:
//   - A command that reads from the terminal gets no process group, so it must stop its own children. On Linux, kvctl
//     also signals those that have inherited KVSTORE_LOCK_TOKEN.
//   - On Windows, a lost lock kills the command at once, but not its children. If kvctl is killed, the command keeps
//     running.
//
// # Files
//
// An export has one record for each value of a key, newest last. A counter, set or map has "type", its encoded "value",
// and a readable "content", which an import ignores beside "value". A CSV row with binary data or a spreadsheet formula
// is percent-encoded, and has "percent" in the column "encoding". The columns "key_group", "type" and "content" appear
// only if needed.
//
// An import accepts records of up to 25 MiB, in these forms:
//   - JSON as lines, an array, or indented objects. With "--value-field ." it stores the whole object.
//   - CSV with commas, semicolons, tabs or pipes, quoted newlines, title lines, or concatenated exports. Without a
//     header, the columns are key and value.
//   - Binary data as {"base64":"..."}, "key_base64" or "value_base64".
//   - Counters, sets and maps as an integer, array or object in "value", "content", "members" or "hash". With
//     "--value-field value" it ignores "type".
//   - The JSON of get, scan, watch and HTTP, which it recognizes by "version" and "modified". A scan's plain text loses
//     types and expiries, and its groups and binary data are refused.
//   - Expiries under names such as "expires_at", "expireAt", "expiration", "expiry", "expires_in" and "pttl".
//   - In the field of --expiry-field, also dates that begin with the year or have an English month name, times without
//     a zone (UTC, with a warning), NULL, \N, infinity and -infinity. A number is a Unix time or seconds, unless the
//     field's name implies another unit.
//
// Unknown fields, an edited "content" and a last CSV row without a line ending cause warnings, and --strict rejects
// them. Memory use does not grow with the file, and importing it again adds no siblings. Import, export and scan retry
// temporary failures for --timeout.
//
// A dry run ends with the command that does what it showed, which takes secrets from variables. With "-o json", that is
// "command" in the last object on standard error. The JSON of check calls a complete set of backups "whole".
//
// # Copies to and from Redis
//
// A hash may have 100,000 fields. Bitmaps and HyperLogLogs are copied as bytes.
//
// For --verify, a counter equals a string with the same number, and an empty set or map equals a missing key. Expiries
// may differ by 5 s, and a key that expires that soon may be missing. Locks are left out, as are groups after an
// import, and all siblings but the one that get prints. With --allow-other-databases it searches the databases in INFO
// keyspace, or else the first 16.
//
// A line of --differences has "key" and "difference", which is only_in_redis, only_in_kvstore, different_value,
// different_type, different_expiry or not_compared. The flag --keys-from reads "key" and "key_group", and skips keys
// outside --prefix.
//
// # Implementation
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
//	repair.go         repair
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
