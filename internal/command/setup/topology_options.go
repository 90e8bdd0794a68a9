package setup

import (
	"cmp"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/hostfile"
)

const sitesPage = "/usr/share/doc/pgha/docs/how-to/standby-cluster.md"

// checkTopologyFlags refuses the flags for a second site, a copy or a passive member if they do not fit together.
func (o Options) checkTopologyFlags() error {
	var modes []string
	for _, mode := range []struct {
		set  bool
		flag string
	}{
		{o.Standby, "standby"},
		{o.RecordSite, "other-site"},
		{o.Copy, "copy"},
		{o.Join, "join"},
		{o.Restore, "restore"},
		{o.Adopt, "adopt"},
	} {
		if mode.set {
			modes = append(modes, mode.flag)
		}
	}
	switch {
	case len(modes) > 1:
		return errhint.Flag(modes[0], "", "conflicts with --"+modes[1], "omit one of the two")
	case (o.Standby || o.RecordSite) && o.Token == "":
		return errhint.Flag("token", "", "required with --"+modes[0], "use the other site's token; "+hostfile.TokenHint)
	case (o.Standby || o.Copy) && len(o.Hosts) == 0:
		return errhint.Flag("hosts", "", "required with --"+modes[0],
			"list the new hosts, starting with this one; on the others, run the command that the first one prints")
	case o.Copy && o.EncryptBackups:
		return errhint.Flag("encrypt-backups", "", "conflicts with --copy, which takes no backups",
			"omit it\n"+passphraseHint)
	case o.CopyOf != "" && !o.Copy:
		return errhint.Flag("copy-of", o.CopyOf, "requires --copy", "add --copy")
	}
	return o.checkPassiveFlags()
}

func (o Options) checkPassiveFlags() error {
	switch {
	case !o.requestsPassive():
		return nil
	case o.Delay != "" && o.ReportOnly:
		return errhint.Flag("delay", o.Delay, "conflicts with --report-only", "omit one of the two")
	case o.Delay != "" && (o.delay() < time.Second || o.delay() > hostfile.MaxDelay):
		return errhint.Flag("delay", o.Delay, fmt.Sprintf("not a duration from 1s to %.0fh", hostfile.MaxDelay.Hours()),
			"use a value such as --delay 30m or --delay 24h")
	case o.Witness:
		return errhint.Flag(o.passiveFlag(), o.Delay, "conflicts with --witness", "omit one of the two")
	}
	return nil
}

// checkNewHostFlags refuses flags that only a configured host accepts.
func (o Options) checkNewHostFlags() error {
	switch {
	case o.RecordSite:
		return errhint.Flag("other-site", "", "this host is not a member yet", "to create a second site, use --standby")
	case o.requestsPassive() && !o.Join:
		return errhint.Flag(o.passiveFlag(), o.Delay, "requires --join on a new host", joinHint)
	}
	return nil
}

// requestsPassive reports whether a flag requests a delayed or a report-only member.
func (o Options) requestsPassive() bool { return o.Delay != "" || o.ReportOnly }

func (o Options) passiveFlag() string {
	if o.ReportOnly {
		return "report-only"
	}
	return "delay"
}

// delay returns --delay, or zero if that is missing or invalid.
func (o Options) delay() time.Duration {
	d, _ := time.ParseDuration(cmp.Or(o.Delay, "0")) // checkPassiveFlags reports it
	return d
}
