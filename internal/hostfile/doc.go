// Package hostfile defines the description of a host that "pgha-agent init" has set up, the token that carries a part of
// it to other hosts, and the files that follow from it.
//
// Host is stored as host.json. Host.Validate checks each value that root writes into a file or passes to a program, and
// Host.Files renders all generated files. The JSON forms of Host and Choices are stored formats: see
// docs/development/stored-formats.md.
//
// The package performs no I/O. Package hostdir reads and writes the files.
package hostfile
