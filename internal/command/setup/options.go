package setup

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// Options holds the flags of "pgha-agent init". Zero values come from the token, are detected, or have a default.
type Options struct {
	hostfile.Choices
	Adopt              bool     // take over the server that runs on this host
	ReplaceCertificate bool     // of the adopted server
	Check              bool     // only rehearse a migration
	KeepEtcd           bool     // of the migrated cluster
	Rollback, Finish   bool     // the migration
	Without            []string // lost hosts, for Rollback and Finish
	Force              bool     // do not ask for confirmation, and replace generated files that were edited

	// Witness makes the last of Hosts a witness or, with Join, this host.
	Witness bool

	Replace []string // lost members that a joining host removes without a question

	Token   string // empty on the first host; "-" reads it from standard input
	Join    bool   // the cluster is already running
	Address string // at which the others reach this host
	Name    string
	Site    string
	BinDir  string
	DataDir string
	Config  string // path of the configuration file
	Format  string // "text" or "json"
	NoStart bool   // do not enable or start the units
	DryRun  bool   // print the configuration and change nothing

	Standby    bool   // create a second site of the cluster of Token
	RecordSite bool   // Token is that of the other site, whose configuration this member is to get
	CopyOf     string // with Copy: the name of the source, if Backup has several clusters
	Delay      string // of a delayed member
	ReportOnly bool

	Restore        bool   // recreate a lost cluster from Backup
	ToTime         string // recovery target of Restore or Copy; empty for the end of the archive
	Timeline       uint32 // whose history Restore follows; zero for the cluster's
	EncryptBackups bool
}

// validate refuses flags that are invalid on any host, and makes Config absolute.
func (o *Options) validate() (err error) {
	switch {
	case o.Format != "text" && o.Format != "json":
		return errhint.Flag("output", o.Format, "unknown format", "use text or json; --config sets the path of the file")
	case len(o.Replace) > 0 && !o.Join:
		return errhint.Flag("replace", o.Replace[0], "requires --join", joinHint)
	case o.Adopt && o.Join:
		return errhint.Flag("adopt", "", "applies only to the first hosts of a cluster, not with --join",
			"stop and disable this server, and omit --adopt to clone the primary")
	}
	if o.Config, err = filepath.Abs(o.Config); err != nil {
		return errhint.Flag("config", "", err.Error(), "use an absolute path")
	}
	if err := o.ValidateClients(); err != nil {
		return err
	}
	return cmp.Or(o.checkRestoreFlags(), o.checkTopologyFlags(), o.checkMigrationFlags())
}

// checkRestoreFlags refuses flags that do not fit together.
func (o Options) checkRestoreFlags() error {
	switch {
	case o.ToTime != "" && !o.Restore && !o.Copy:
		return errhint.Flag("to-time", o.ToTime, "requires --restore or --copy",
			"for a running cluster, use pghactl restore")
	case o.Timeline != 0 && !o.Restore && !o.Copy:
		return errhint.Flag("timeline", fmt.Sprint(o.Timeline), "requires --restore or --copy",
			"for a running cluster, use pghactl restore")
	case o.ToTime != "" && o.target().Time().IsZero():
		return errhint.Flag("to-time", o.ToTime, "not a time with a UTC offset",
			"use a time such as '2026-01-05 14:30:00+01'")
	case o.Restore && o.Join:
		return errhint.Flag("restore", "", "conflicts with --join", "to add this host to a running cluster, omit --restore")
	case o.Restore && o.Adopt:
		return errhint.Flag("restore", "", "conflicts with --adopt", "a restore needs empty hosts: omit one of the two")
	case o.Restore && o.EncryptBackups:
		return errhint.Flag("encrypt-backups", "", "conflicts with --restore, which continues the existing repository",
			"omit it\n"+passphraseHint)
	}
	return nil
}

func (o Options) target() config.RecoveryTarget {
	return config.RecoveryTarget{ToTime: o.ToTime, Timeline: o.Timeline}
}

// changesClients reports whether a flag requests a pooler or an address for clients.
func (o Options) changesClients() bool { return o.Pooler || o.VIP != "" || o.DNSName != "" }

// configures reports whether a flag requests more than the repair of a host that is already set up.
func (o Options) configures() bool {
	return len(o.Hosts) > 0 || o.Token != "" || o.Join || o.changesClients() || o.requestsPassive()
}

// moves reports whether --address requests another address for a host that is already set up.
func (o Options) moves(old *hostfile.Host) bool { return o.Address != "" && o.Address != old.Address }

// startsUnits reports whether the command may start, stop and reload the systemd units of h.
func (o Options) startsUnits(h *hostfile.Host) bool {
	return !o.NoStart && h.ConfigFile == hostfile.DefaultConfig && hasSystemd()
}

// checkChoices fails if a flag contradicts c, which comes from source.
func checkChoices(flags, c hostfile.Choices, source string) error {
	return cmp.Or(
		conflict("hosts", strings.Join(flags.Hosts, ","), strings.Join(c.Hosts, ","), source,
			"to add a member, run pgha-agent init --join on it; to start again, see "+
				"/usr/share/doc/pgha/docs/getting-started/hosts.md"),
		conflict("cluster", flags.Cluster, c.Cluster, source, ""),
		conflict("port", flags.Port, c.Port, source, ""),
		conflict("pg-version", flags.PGVersion, c.PGVersion, source, "to change the version, run pghactl upgrade"),
		conflict("synchronous-mode", flags.SynchronousMode, c.SynchronousMode, source,
			"to change the mode, run pghactl edit-config --set synchronous_mode=MODE"),
		conflict("backup", flags.Backup, c.Backup, source,
			"to change the backups, run pghactl edit-config --set pgha.backup.to=URL"),
	)
}

// conflict returns an error if a flag is set and differs from the value in source.
func conflict[T comparable](flag string, given, actual T, source, hint string) error {
	var unset T
	if given == unset || given == actual {
		return nil
	}
	return errhint.Flag(flag, fmt.Sprint(given), fmt.Sprintf("%s has %q", source, fmt.Sprint(actual)),
		strings.TrimSpace("omit --"+flag+"\n"+hint))
}
