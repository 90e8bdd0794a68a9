// Package conf renders and parses PostgreSQL's text formats: the configuration file, pg_hba.conf, connection strings,
// the password file, synchronous_standby_names, and parameter units. It performs no I/O.
//
// Rendering is safe against injection. Any parameter value, password or name is parsed back unchanged and cannot start
// a new line or keyword. A value that the format cannot represent is an error.
package conf
