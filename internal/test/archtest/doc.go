// Package archtest contains only tests, which guard the module's structure. They check the import graph, which
// files may use the operating system, that every dependency is justified, which names are exported, and that the
// documentation matches the code.
package archtest
