// Package session ensures that calls which share a context never see a key revert to an older version. A session
// records the versions of each key that its calls have seen, and package coord checks later calls against them. For
// remote clients, requests and replies carry the recorded versions of the call's keys as KeyHistories.
package session
