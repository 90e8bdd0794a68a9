// Package harness has the steps that the scenarios of several subjects share. Each sibling package tests one subject
// end to end, with real agents, PostgreSQL, etcd and HAProxy, and with real faults. A scenario checks that its fault
// took effect, and verifies the result against the writes that the clients recorded as acknowledged.
//
// Run `make integration SUBJECT=etcd` as root, which is needed to run PostgreSQL as the postgres user and to create
// network namespaces. The binaries under test are taken from $PGHA_BIN or bin/, and are built if they are missing.
package harness
