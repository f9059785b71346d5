// Package session keeps calls that share a context from going back in time. A session records the versions of each
// key that the calls have seen, and package coord makes sure that later calls see no older version. A remote client
// and a node exchange the session's entries for a call's keys as KeyHistories.
package session
