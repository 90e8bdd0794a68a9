package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// This file implements --copy. The first host restores bootstrap.data_source, and only reads the source's repository.
// The others run enterCluster with the token of the copy, and clone the first.

// copyCluster is the transition of the first host of a copy. --token, if set, is that of the source.
func copyCluster(ctx context.Context, _ *hostfile.Host, o Options, f facts) (*transition, error) {
	source, err := findCopySource(ctx, o, f)
	if err != nil {
		return nil, err
	}
	h, err := source.hostOfCopy(o)
	if err != nil {
		return nil, err
	}
	if err := identify(ctx, h, o, f.machine); err != nil {
		return nil, err
	}
	if err := choosePostgres(ctx, h, f.machine); err != nil {
		return nil, explainMissingVersion(err, h.PGVersion)
	}
	t := &transition{host: h, newVIP: true}
	// Only init sets pgha.proxy. In any other cluster, a role app is the operator's.
	if h.Adopted == "" && (source.host.AppVerifier != "" || source.saved.Clients.Proxy) {
		if err := t.createAppPassword(f); err != nil {
			return nil, err
		}
	}
	t.checks = append(t.checks, t.checkAdoptedAddresses, t.checkNeeds)
	t.confirm = func(_ context.Context, c command) error { // nothing can be lost, so there is no question
		fmt.Fprint(c.console.Err, source.describe(h))
		return nil
	}
	if len(source.host.BackupOptions) > 0 {
		t.before = func(command) []change { return []change{source.credentialsChange(h)} }
	}
	return t, source.setBootstrap(h, o)
}

// copySource is the cluster that is copied.
type copySource struct {
	// host has the choices that lead to the repository, and those of the token.
	host  *hostfile.Host
	point restorePoint
	// saved is the parsed form of point.Saved, or zero.
	saved config.Dynamic
}

// findCopySource selects the backup.
func findCopySource(ctx context.Context, o Options, f facts) (s copySource, err error) {
	name := o.CopyOf
	if o.Token == "" {
		s.host, err = newHost(o, hostfile.Choices{}, hostfile.NewSecret())
	} else if s.host, err = hostOfToken(o); err == nil {
		name = s.host.Cluster
		err = conflict("copy-of", o.CopyOf, name, "the token", "")
	}
	if err != nil {
		return s, err
	}
	takeBackupFlag(s.host, o)
	t, err := newServer(s.host, o, f)
	if err != nil {
		return s, err
	}
	if t.backup.PgBackRest == nil {
		return s, errhint.Flag("backup", "", "required with --copy, unless the token has the location",
			"name the source's backups: pgha-agent init --copy --hosts A,B,C --backup LOCATION")
	}
	r := t.repository()
	r.clusterFlag = "--copy-of"
	if s.point, err = f.restorePoint(ctx, r, name, o.target()); err != nil {
		return s, err
	}
	if s.point.Saved != nil {
		if s.saved, _, err = config.ParseDynamic(s.point.Saved.Settings); err != nil {
			return s, fmt.Errorf("could not read the saved settings: %w", err)
		}
	}
	return s, conflict("pg-version", o.PGVersion, s.point.Backup.Major, "the backup", "")
}

// hostOfCopy returns a host with a new secret. It takes from the source only what the data and its clients depend on.
func (s copySource) hostOfCopy(o Options) (*hostfile.Host, error) {
	from := s.host
	o.Cluster = cmp.Or(o.Cluster, s.point.Cluster+"-copy")
	switch {
	case o.Cluster == s.point.Cluster: // the name selects the stanza, if the copy gets backups later
		return nil, errhint.Flag("cluster", o.Cluster, "it is the name of the source",
			"name the copy, as in --cluster staging; --copy-of selects the source")
	case o.VIP != "" && (o.VIP == from.VIP || o.VIP == s.saved.Clients.VIP):
		return nil, errhint.Flag("vip", o.VIP, "it is the address of the source", freeAddressHint)
	case o.DNSName != "" && (o.DNSName == from.DNSName || o.DNSName == s.saved.Clients.DNSName):
		return nil, errhint.Flag("dns-name", o.DNSName, "it is the name of the source", "give the copy a name of its own")
	}
	o.Backup = ""
	o.Port = cmp.Or(o.Port, from.Port)
	o.PGVersion = s.point.Backup.Major
	o.Pooler = o.Pooler || from.Pooler || s.point.Saved != nil && s.point.Saved.Pooler
	o.Adopted = cmp.Or(s.saved.Adopted, from.Adopted)
	o.PrimaryPorts = from.PrimaryPorts
	o.ReplicaPorts = from.ReplicaPorts
	o.PoolMode = from.PoolMode
	o.PoolerSettings = from.PoolerSettings
	o.Needs = needsWith(from.Needs, s.keptSettings())
	return hostOfFlags(o)
}

// credentialsChange writes the options for the source's repository. They are in no generated file, because the bootstrap
// deletes them, and a repair must not bring them back.
func (s copySource) credentialsChange(h *hostfile.Host) change {
	path := h.SourceOptionsFile()
	return change{"Wrote " + path + ", which is deleted after the restore.", func(context.Context) error {
		text, err := s.host.Render(filepath.Base(hostfile.BackupOptionsFile))
		owner, ownerErr := proc.Unprivileged()
		dir := filepath.Dir(path)
		// The directory of an interrupted run belongs to postgres, so root must not write into it.
		if err := errors.Join(err, ownerErr, hostdir.MakePublicDir(filepath.Dir(dir)), os.RemoveAll(dir)); err != nil {
			return err
		}
		if err := errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil || owner == nil {
			return err
		}
		uid, gid := int(owner.Uid), int(owner.Gid)
		return errors.Join(os.Lchown(path, uid, gid), os.Lchown(dir, uid, gid))
	}}
}

// describe returns the plan for the operator.
func (s copySource) describe(h *hostfile.Host) string {
	target := "the end of the archive, last written at " + stamp(s.point.Archived)
	if h.DataSource.ToTime != "" {
		target = h.DataSource.ToTime
	}
	text := fmt.Sprintf("\nCopy cluster %s (PostgreSQL %d) to the new cluster %s:\n"+
		"  Backup:      %s, %d MiB, taken at %s\n  Recover to:  %s\n",
		s.point.Cluster, h.PGVersion, h.Cluster, s.point.Backup.Name, s.point.Backup.Size>>20, stamp(s.point.Backup.Stop),
		target)
	lines := []string{text}
	for _, warning := range s.point.Warnings {
		lines = append(lines, "Warning: "+warning+".\n")
	}
	return strings.Join(lines, "") + "\n"
}

// withoutCopySource returns the flags without those that describe the source, if they repeat the command that has set up
// the copy h.
func withoutCopySource(h *hostfile.Host, o Options) (Options, error) {
	if !o.Copy {
		return o, nil
	}
	if !h.Copy || h.DataSource == nil {
		return o, errhint.Flag("copy", "", h.ConfigFile+" already exists, and a copy needs an empty host",
			"run the command on the first of the new hosts")
	}
	o.Token = ""
	o.Backup = ""
	return o, conflict("copy-of", o.CopyOf, h.DataSource.Cluster, h.ConfigFile, "")
}
