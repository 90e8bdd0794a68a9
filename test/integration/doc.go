// Package integration tests pgha's guarantees end to end, with real agents, PostgreSQL, etcd and HAProxy, and with real
// faults: kill -9, SIGSTOP, network partitions and full disks. Each scenario checks that its fault took effect, and
// verifies the result against the writes that the clients recorded as acknowledged.
//
// Run `make integration` as root, which is needed to run PostgreSQL as the postgres user and to create network
// namespaces. .ci/run skips the tests listed in long.txt; `make integration` includes them. The binaries under
// test are taken from $PGHA_BIN or bin/, and are built if they are missing.
package integration
