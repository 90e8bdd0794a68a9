// Package setup implements "pgha-agent init", "recover" and "rotate-token", which configure and start one member, with
// its proxy, pooler and backups.
//
// A hostfile.Host describes what init has set up. A run has four stages:
//
//  1. observe reads the facts about the machine and the cluster (facts.go).
//  2. A transition function computes the new host from the old one, the flags and the facts, and changes nothing.
//     choose in transition.go lists them.
//  3. apply checks the machine, requests the confirmation, and makes the changes that lead from the old host to the new
//     one (apply.go).
//  4. report prints the token and the connection strings.
//
// The first host generates a token, which carries the secret and the cluster-wide choices to the others. All checks run
// before the first change, and a second run completes an interrupted one. Setup never changes another host's files,
// never discards an edit without a confirmation, and never deletes data. Only rebuild.go and convert.go read inputs
// from generated files.
package setup
