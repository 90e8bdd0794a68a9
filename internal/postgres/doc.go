// Package postgres manages one local PostgreSQL server: it writes the configuration files, initializes, clones and
// rewinds the data, and queries the server over SQL. It builds on the subpackages conf (text formats), datadir (the
// data directory), proc (running programs) and wal (reading WAL and pg_control).
//
// A Server consists of parts, such as ConfigFiles, Status, Slots, Cloner and Rewinder. Pass on only the part that the
// caller needs.
//
// The package never starts, promotes, signals or stops the postmaster. That is the job of the fencer, which alone may
// make a server writable. See package datadir for the rules that protect the data.
//
// A failed read always yields an error or an Unknown value, never a zero value that could be mistaken for a result.
package postgres
