// Package script runs the Lua scripts of Redis clients with limited time and memory. A script can access only its
// keys, its arguments and the commands that the caller provides. It cannot access files, processes, the network or
// the state of an earlier run.
//
// The package is a Lua 5.1 interpreter that returns the same results as Redis 7.0, even where the language leaves
// them unspecified, such as the order of a table's keys. The source is compiled in one pass into Go closures, which
// count their steps and account for memory before they allocate it. Any operation that cannot behave as in Redis
// stops the script with an error that pcall cannot catch, so a script never continues with a different value.
//
// A value is nil, a bool, a float64, a string, a *table, a *function or null.
//
//	lexer.go        the tokenizer
//	compile.go      compilation of functions and variables
//	statements.go   compilation of statements
//	expressions.go  compilation of expressions
//	run.go          the interpreter state, limits, calls and errors
//	operators.go    operators and metamethods
//	table.go        the Lua table type
//	number.go       parsing and formatting of numbers
//	arguments.go    argument checks for library functions
//	basics.go       global variables and functions
//	lists.go        the table library
//	math.go         the math and bit libraries
//	powers.go       powers and logarithms
//	strings.go      the string library, with string.format in format.go and patterns in pattern.go
//	json.go         the cjson library
//	redis.go        the redis library and reply conversion
//	cache.go        the cache of compiled scripts
package script
