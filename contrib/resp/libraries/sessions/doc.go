// Package sessions has the recipes of docs/recipes.md for the session managers scs and gorilla/sessions.
// They are to be copied. They lie in this module of tests so that no user of the store gets either
// library as a dependency.
package sessions
