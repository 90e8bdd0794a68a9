// Package config reads pgha's settings: the YAML file and environment variables of one member (type Config), and the
// cluster-wide settings that are stored as JSON in the consensus store (type Dynamic). They are separate types because
// they have different owners: the file belongs to the host's administrator, and /config to the cluster's.
//
// Any file that Patroni accepts starts pgha, unless that would endanger data. Settings without effect are listed in
// Config.Ignored. Mistakes are listed in Config.Mistakes and reported to operators until they are fixed. A setting is
// an error only if it would change the location of data, keys or permissions, or can never work. In /config even such
// values are skipped, because it is shared with other versions and programs, and a bad value must not stop a running
// cluster.
//
// The package starts no process, opens no connection and reads no clock.
package config
