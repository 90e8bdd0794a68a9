// Package wal reads pg_control, WAL segments and timeline history files directly from disk. It needs no running
// server, starts no program and writes nothing.
package wal
