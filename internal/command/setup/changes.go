package setup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/dcs/etcdserver"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// change is one modification of the host.
type change struct {
	text  string // reports it, in the past tense
	apply func() error
}

// configure checks, confirms and makes all changes that the plan needs, and returns them.
func (p *plan) configure(ctx context.Context, console Console) ([]change, error) {
	changes, err := p.changes(ctx, console)
	if err != nil {
		return nil, err
	}
	if err := p.confirmSeat(console); err != nil {
		return nil, err
	}
	if err := p.confirmRestore(ctx, console); err != nil {
		return nil, err
	}
	if p.moves() {
		fmt.Fprintf(console.Err, "Plan:\n  Move %s from %s to %s, and restart its %s.\n"+
			"  Move one host at a time, while the cluster has a leader.\n", p.Name, p.old.Address, p.Address,
			strings.Join(p.units()[:len(p.units())-len(p.clientUnits())], " and "))
		if err := p.flags.confirm(console); err != nil {
			return nil, err
		}
	}
	// The removals precede all changes of this host.
	changes = append(p.removals(ctx, console.Err), changes...)
	return changes, p.commit(changes, console)
}

// repair writes the files of the stored host that are missing or outdated, and returns those changes. It only reports
// an edited file, unless --force is set. It starts and stops nothing.
func (p *plan) repair(ctx context.Context, console Console) (changes []change, _ error) {
	h := p.old
	updates, err := p.showUpdates(h, console)
	if err != nil {
		return nil, err
	}
	for _, u := range updates {
		err := h.checkEdit(u, p.flags.Force)
		if u.pending { // it may be in effect
			err = errhint.With(fmt.Errorf("an interrupted command has written %s", u.path), "repeat that command")
		}
		if err != nil {
			fmt.Fprintf(console.Err, "Warning: %s\n\n", errhint.Text(err))
			continue
		}
		changes = append(changes, u.change())
		if u.path == h.configFile && p.startsUnits() && unitIs(ctx, "pgha-agent", "active") {
			changes = append(changes, systemctl(ctx, "Reloaded pgha-agent.", "reload", "pgha-agent"))
		}
	}
	changes = append(changes, h.saveChanges()...)
	return changes, p.commit(changes, console)
}

// showUpdates returns the files of h that must be written, and prints their differences.
func (p *plan) showUpdates(h *host, console Console) ([]update, error) {
	files, err := h.files()
	if err != nil {
		return nil, err
	}
	updates, err := h.updates(files)
	for _, u := range updates {
		if u.edited || p.flags.Format == "text" {
			fmt.Fprint(console.Err, u.difference())
		}
	}
	return updates, err
}

// saveChanges returns the change that stores h, if it differs from host.json.
func (h *host) saveChanges() []change {
	if f := h.document(); f.text != h.stored {
		return []change{{"Wrote " + f.path + ".", h.save}}
	}
	return nil
}

// commit is apply for changes that write the files of the host.
func (p *plan) commit(changes []change, console Console) error {
	if len(changes) == 0 {
		return nil
	}
	unlock, err := p.lock()
	if err != nil {
		return err
	}
	defer unlock()
	return p.apply(changes, console)
}

// apply makes the changes in order, and reports those that have a text.
func (p *plan) apply(changes []change, console Console) error {
	for _, c := range changes {
		if err := c.apply(); err != nil {
			return errhint.With(err, "fix the cause and repeat the command as root; it continues with this step")
		}
		if p.flags.Format == "text" && c.text != "" {
			fmt.Fprintln(console.Out, c.text)
		}
	}
	return nil
}

// changes runs all checks, and returns the changes that the host needs, in order. It does not modify the machine.
//
// A new host stores its description first, so that a second run finds the secret. An existing one stores it last, so
// that a second run still finds the differences, and completes the restarts that follow from them.
func (p *plan) changes(ctx context.Context, console Console) ([]change, error) {
	if err := p.checkMachine(ctx); err != nil {
		return nil, err
	}
	stops, err := p.releasePorts(ctx)
	if err != nil {
		return nil, err
	}
	files, rewritesConfig, err := p.fileChanges(console)
	if err != nil {
		return nil, err
	}
	directories, err := p.directoryChanges(ctx)
	if err != nil {
		return nil, err
	}
	starts, err := p.startChanges(ctx)
	if err != nil {
		return nil, err
	}
	if p.adopting { // the handover starts the units
		starts = nil
	}
	if p.old != nil {
		restarts := p.restartChanges(ctx, rewritesConfig)
		return slices.Concat(p.storeClients(ctx), files, directories, stops, restarts, starts, p.saveChanges()), nil
	}
	return slices.Concat(p.firstChanges(ctx), files, directories, stops, starts), p.checkBackup(ctx, console.Err)
}

// firstChanges returns the changes of a new host up to the one that stores its description.
func (p *plan) firstChanges(ctx context.Context) (changes []change) {
	if _, err := lookupGroup("postgres"); err != nil { // a witness has no package that creates the user
		// The values are those of Debian's package, which keeps an existing user.
		changes = append(changes, change{"Created the user postgres, which runs etcd.", func() error {
			_, err := run(ctx, "useradd", "--system", "--user-group", "--home-dir", "/var/lib/postgresql",
				"--shell", "/bin/bash", "postgres")
			return err
		}})
	}
	if p.createsAppRole() { // the description has only the verifier
		changes = append(changes, update{file: file{path: p.path(appPasswordFile), text: p.appPassword + "\n"}}.change())
	}
	return append(changes, p.saveChanges()...)
}

// fileChanges returns the changes of the generated files, and whether the agent must read its configuration again.
func (p *plan) fileChanges(console Console) (changes []change, rewritesConfig bool, _ error) {
	updates, err := p.showUpdates(p.host, console)
	if err != nil {
		return nil, false, err
	}
	p.Pending = nil
	if p.old != nil && len(updates) > 0 {
		changes = append(changes, change{apply: func() error { return p.announce(updates) }})
	}
	for _, u := range updates {
		if err := p.checkEdit(u, p.flags.Force); err != nil {
			return nil, false, err
		}
		changes = append(changes, u.change())
		rewritesConfig = rewritesConfig || u.path == p.configFile
	}
	interrupted := p.old != nil && p.old.Checksums[p.configFile] != p.Checksums[p.configFile]
	return changes, rewritesConfig || interrupted, nil
}

// directoryChanges creates a data directory and its state directory outside baseDir, where the agent may not be able
// to. It never changes the owner of an existing directory.
func (p *plan) directoryChanges(ctx context.Context) (changes []change, _ error) {
	owner, err := proc.Unprivileged()
	if err != nil || owner == nil || p.isWitness() || p.hasRun() || fsutil.Inside(p.DataDir, baseDir) {
		return nil, nil //nolint:nilerr // only a witness can lack the user postgres
	}
	for _, dir := range []string{filepath.Clean(p.DataDir), filepath.Clean(p.DataDir) + ".pgha"} {
		nearest := dir
		for !exists(nearest) {
			nearest = filepath.Dir(nearest)
		}
		if postgresCanWrite(ctx, nearest) {
			continue
		}
		if nearest == dir || !onlyRootControls(nearest) {
			return nil, flagError("data-dir", p.DataDir, "the user postgres cannot write to "+nearest,
				fmt.Sprintf("run: install -d -o postgres -g postgres -m 700 %q", dir))
		}
		changes = append(changes, change{"Created " + dir + ".", func() error {
			return fsutil.Sequence(
				func() error { return makePublicDir(filepath.Dir(dir)) },
				func() error { return os.Mkdir(dir, 0o700) },
				func() error { return os.Lchown(dir, int(owner.Uid), int(owner.Gid)) },
			)
		}})
	}
	return changes, nil
}

// storeClients returns the change that adds the addresses for clients to the settings of the running cluster.
func (p *plan) storeClients(ctx context.Context) []change {
	args, keys := []string{"--config-file", p.configFile, "edit-config", "--force"}, []string(nil)
	for _, s := range []struct{ key, value, stored string }{
		{"pgha.vip", p.VIP, p.settings.Clients.VIP},
		{"pgha.dns_name", p.DNSName, p.settings.Clients.DNSName},
	} {
		if s.value != s.stored {
			args = append(args, "--set", s.key+"="+s.value)
			keys = append(keys, s.key)
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return []change{{"Set " + strings.Join(keys, ", ") + " in the cluster's settings.", func() error {
		if _, err := run(ctx, "pghactl", args...); err != nil {
			return errhint.With(fmt.Errorf("could not change the cluster's settings: %w", err),
				"the cluster must be running; check it with pghactl list")
		}
		return nil
	}}}
}

func (p *plan) startsUnits() bool {
	return !p.flags.NoStart && p.configFile == DefaultConfig && hasSystemd()
}

// startChanges returns the change that enables and starts the units that do not run yet.
func (p *plan) startChanges(ctx context.Context) ([]change, error) {
	if !p.startsUnits() {
		return nil, nil
	}
	units := p.units()
	if p.hasRun() {
		units = p.clientUnits()
	}
	units = slices.DeleteFunc(units, func(unit string) bool {
		return unitIs(ctx, unit, "enabled") && unitIs(ctx, unit, "active")
	})
	if len(units) == 0 {
		return nil, nil
	}
	if _, err := run(ctx, "systemctl", append([]string{"cat"}, units...)...); err != nil {
		return nil, errhint.With(fmt.Errorf("could not find pgha's units: %w", err),
			"install the pgha package, or use --no-start")
	}
	text := "Enabled and started " + strings.Join(units, ", ") + "."
	return []change{systemctl(ctx, text, append([]string{"enable", "--now"}, units...)...)}, nil
}

// restartChanges returns the changes that bring the running units of an existing host in line with its new files.
func (p *plan) restartChanges(ctx context.Context, rewritesConfig bool) []change {
	changes := p.seatChanges(ctx)
	running := func(unit string) bool { return p.startsUnits() && unitIs(ctx, unit, "active") }
	// At an address that the host has lost, etcd fails repeatedly, and is active only for moments.
	if p.Voter && p.startsUnits() && (p.Secrets[0] != p.old.Secrets[0] || p.moves() && unitIs(ctx, "pgha-etcd", "enabled")) {
		changes = append(changes, change{"Restarted pgha-etcd.", func() error {
			return fsutil.Sequence(func() error { return stopEtcdNow(ctx) }, systemctl(ctx, "", "start", "pgha-etcd").apply)
		}})
	}
	switch {
	case !running("pgha-agent"):
	case p.moves() || p.Voter != p.old.Voter || !slices.Equal(p.Seeds, p.old.Seeds):
		changes = append(changes, systemctl(ctx, "Restarted pgha-agent. PostgreSQL kept running.", "restart", "pgha-agent"))
	case rewritesConfig:
		changes = append(changes, systemctl(ctx, "Reloaded pgha-agent.", "reload", "pgha-agent"))
	}
	inEffect, _ := os.ReadFile("/run/pgha-vip/keepalived.conf") // the unit copies it when it starts
	if p.VIP != "" && checksum(string(inEffect)) != p.Checksums[p.path("vip/keepalived.conf")] && running("pgha-vip") {
		changes = append(changes, systemctl(ctx, "Restarted pgha-vip.", "try-restart", "pgha-vip"))
	}
	return changes
}

// seatChanges returns the changes that start or stop the etcd of an existing host that joins again.
func (p *plan) seatChanges(ctx context.Context) (changes []change) {
	if !p.flags.Join {
		return nil
	}
	data := filepath.Join(p.config.Pgha.Etcd.DataDir, "etcd")
	marker := etcdserver.RemovedMarker(data)
	readmit := p.Voter && !p.seat.seated && (exists(data) || exists(marker))
	active := p.startsUnits() && unitIs(ctx, "pgha-etcd", "active")
	if active && (readmit || !p.Voter) {
		changes = append(changes, change{"Stopped pgha-etcd, which is no member.", func() error {
			return errors.Join(systemctl(ctx, "", "disable", "pgha-etcd").apply(), stopEtcdNow(ctx))
		}})
		active = false
	}
	if readmit {
		changes = append(changes, change{"Kept the data of the former etcd member in " + data + ".removed.", func() error {
			const script = `{ [ ! -e "$1" ] || mv -T --backup=numbered "$1" "$1.removed"; } && rm -f "$2"`
			_, err := runAsPostgres(ctx, "sh", "-c", script, "sh", data, marker)
			return err
		}})
	}
	if p.startsUnits() && p.Voter && (!active || !unitIs(ctx, "pgha-etcd", "enabled")) {
		changes = append(changes, systemctl(ctx, "Enabled and started pgha-etcd.", "enable", "--now", "pgha-etcd"))
	}
	return changes
}
