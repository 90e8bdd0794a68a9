package setup

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// This file implements --restore. Only the first host may bootstrap, so no other one can create a database,
// even if it does not see the repository. The agent then restores bootstrap.data_source and adopts the repository.

// restoreCluster is the transition of each host that recreates a lost cluster from its backups.
func restoreCluster(ctx context.Context, _ *hostfile.Host, o Options, f facts) (*transition, error) {
	h, formerHosts, err := restoredHost(o)
	if err != nil {
		return nil, err
	}
	if err := identify(ctx, h, o, f.machine); err != nil {
		return nil, err
	}
	if h.IsWitness() {
		return &transition{host: h}, nil
	}
	t, err := newServer(h, o, f)
	if err != nil {
		return nil, err
	}
	h.Restored = true
	t.checks = append(t.checks, t.checkAdoptedAddresses, t.checkNeeds)
	if h.IsFirst() {
		r := restoration{host: h, flags: o, repository: t.repository(), formerHosts: formerHosts}
		return t, r.lead(ctx, t, f)
	}
	if err := choosePostgres(ctx, h, f.machine); err != nil {
		return nil, err
	}
	t.checkRepository = t.repository().checkUsed
	return t, setRestoredSettings(h, map[string]any{})
}

// restoredHost returns a new host as far as the token and the flags describe it, and the hosts of the lost cluster if the
// token has them. The flags replace the choices that a restore may change.
func restoredHost(o Options) (h *hostfile.Host, formerHosts []string, err error) {
	if o.Token == "" {
		h, err = hostOfFlags(o)
		return h, nil, err
	}
	if h, err = hostOfToken(o); err != nil {
		return nil, nil, err
	}
	formerHosts = h.Hosts
	if h.OtherSite != nil { // while that site runs, the cluster is not lost
		formerHosts = slices.Concat(formerHosts, h.OtherSite.Hosts)
	}
	if len(o.Hosts) > 0 {
		h.Hosts = o.Hosts
	}
	takeBackupFlag(h, o)
	h.Port = cmp.Or(o.Port, h.Port)
	h.PGVersion = cmp.Or(o.PGVersion, h.PGVersion)
	h.Pooler = h.Pooler || o.Pooler
	preferFlags(h, o)
	return h, formerHosts, checkTokenFlags(o, h.Choices)
}

// takeBackupFlag replaces the location of the backups by --backup, if that is set.
func takeBackupFlag(h *hostfile.Host, o Options) {
	if o.Backup != "" && h.Backup == "" { // it excludes a list of repositories
		h.PgBackRest = nil
	}
	h.Backup = cmp.Or(o.Backup, h.Backup)
}

// preferFlags replaces the choices of h that are also cluster settings, if a flag is set.
func preferFlags(h *hostfile.Host, o Options) {
	h.SynchronousMode = cmp.Or(o.SynchronousMode, h.SynchronousMode)
	h.VIP = cmp.Or(o.VIP, h.VIP)
	h.DNSName = cmp.Or(o.DNSName, h.DNSName)
}

// restoration is the plan of the first host.
type restoration struct {
	host       *hostfile.Host
	flags      Options
	repository repository
	// formerHosts comes from the token.
	formerHosts []string

	// cluster is --cluster, or the name in the token. It may be empty.
	cluster string
	point   restorePoint
	// saved is the parsed form of point.Saved.
	saved config.Dynamic
	// droppedVIP is a saved virtual IP address that the new hosts cannot hold.
	droppedVIP string
}

// lead completes the transition of the first host. It takes the cluster's name, version and choices from the repository.
func (r *restoration) lead(ctx context.Context, t *transition, f facts) error {
	h := r.host
	if err := r.findPoint(ctx, f); err != nil {
		return err
	}
	h.Cluster = r.point.Cluster
	h.PGVersion = r.point.Backup.Major
	if err := r.takeSavedChoices(); err != nil {
		return err
	}
	if h.VIP != "" && r.flags.VIP == "" {
		if _, err := findVIPDevice(h.VIP); err != nil { // the new hosts are in another subnet
			r.droppedVIP = h.VIP
			h.VIP = ""
		}
	}
	h.BackupMarker = newBackupMarker(h, t.backup)
	if err := choosePostgres(ctx, h, f.machine); err != nil {
		return explainMissingVersion(err, r.point.Backup.Major)
	}
	t.settings = r.saved
	t.app.restored = r.saved.Clients.Proxy // only init sets pgha.proxy
	t.newVIP = true
	t.checkRepository = r.repository.checkTakenOver
	t.confirm = r.confirm
	return r.setBootstrap()
}

// findPoint selects the backup, and refuses flags that contradict it.
func (r *restoration) findPoint(ctx context.Context, f facts) (err error) {
	o := r.flags
	if r.repository.backup.PgBackRest == nil {
		return errhint.Flag("backup", "", "required with --restore",
			"name the lost cluster's backups: pgha-agent init --restore --hosts A,B,C --backup LOCATION")
	}
	r.cluster = o.Cluster
	if o.Token != "" {
		r.cluster = r.host.Cluster
	}
	if r.point, err = f.restorePoint(ctx, r.repository, r.cluster, o.target()); err != nil {
		return err
	}
	if err := conflict("pg-version", o.PGVersion, r.point.Backup.Major, "the backup", ""); err != nil {
		return err
	}
	return r.checkTokenCurrent()
}

// checkTokenCurrent refuses a token that a rotation has replaced. It accepts a later one, because the hosts may have
// been lost before the leader saved the new CA.
func (r *restoration) checkTokenCurrent() error {
	saved := r.point.Saved
	if r.flags.Token == "" || saved == nil || saved.CA == "" {
		return nil
	}
	for _, secret := range slices.Concat(r.host.Secrets, r.host.Former) {
		if identity, err := pki.Load(pki.Options{Secret: secret}); err != nil || identity.Status().CAFingerprint == saved.CA {
			return err
		}
	}
	return errhint.Flag("token", "", "not the cluster's latest token; its passwords and keys would become valid again",
		"use the token of the last rotation, or see \"Without the token\" in "+
			"/usr/share/doc/pgha/docs/how-to/disaster-recovery.md")
}

// takeSavedChoices gives the host the choices in the saved settings, if there are any. The location of the backups
// remains the given one.
func (r *restoration) takeSavedChoices() (err error) {
	saved := r.point.Saved
	if saved == nil {
		return nil
	}
	if r.saved, _, err = config.ParseDynamic(saved.Settings); err != nil {
		return fmt.Errorf("could not read the saved settings: %w", err)
	}
	h := r.host
	given := h.Choices
	h.TakeSettings(r.saved)
	h.Backup = given.Backup
	h.PgBackRest = given.PgBackRest
	h.Pooler = saved.Pooler || r.flags.Pooler
	preferFlags(h, r.flags)
	return nil
}

// explainMissingVersion rewords the failure of findPostgres for a restore, whose version is not a choice.
func explainMissingVersion(err error, major int) error {
	if major == 0 {
		return err
	}
	return errhint.With(fmt.Errorf("the backup needs PostgreSQL %d: %s", major, err.Error()),
		"install the package postgresql-%d on all hosts, or set --bin-dir", major)
}

// checkRestoreResumes refuses --restore on a host that was set up without it.
func checkRestoreResumes(h *hostfile.Host, o Options) error {
	switch {
	case o.Restore && !h.Restored:
		return errhint.Flag("restore", "", h.ConfigFile+" already exists, and a restore needs an empty host",
			"for a running cluster, use pghactl restore\nif it is lost, run systemctl stop 'pgha-*' and move away the "+
				"contents of /etc/pgha and "+hostfile.BaseDir+", and "+hostfile.BackupOptionsFile)
	case o.ToTime != "" && (h.DataSource == nil || h.DataSource.ToTime != o.ToTime):
		return errhint.Flag("to-time", o.ToTime, h.ConfigFile+" has another target", "omit --to-time")
	case o.Timeline != 0 && (h.DataSource == nil || h.DataSource.Timeline != o.Timeline):
		return errhint.Flag("timeline", fmt.Sprint(o.Timeline), h.ConfigFile+" has another target", "omit --timeline")
	}
	return nil
}
