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
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs/etcdserver"
	"github.com/pgha/pgha/internal/hostfile"
)

// startChanges returns the change that enables and starts the units of h that do not run yet. c is its configuration.
func startChanges(ctx context.Context, h *hostfile.Host, c *config.Config, o Options) ([]change, error) {
	if !o.startsUnits(h) {
		return nil, nil
	}
	units := h.Units()
	if hasRun(h, c) {
		units = h.ClientUnits()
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
	return []change{systemctlChange(text, append([]string{"enable", "--now"}, units...)...)}, nil
}

// isRunning reports whether a unit is active, and this command may control it.
func (d delta) isRunning(ctx context.Context, unit string) bool {
	return d.cmd.flags.startsUnits(d.next) && unitIs(ctx, unit, "active")
}

// restartChanges returns the changes that bring the running units of an existing host in line with its new files.
func (d delta) restartChanges(ctx context.Context, rewritesConfig bool) []change {
	h := d.next
	moved := hasMoved(d.old, h)
	changes := d.seatChanges(ctx)
	if h.Voter && d.cmd.flags.startsUnits(h) {
		// At an address that the host has lost, etcd fails repeatedly, and is active only for moments.
		if h.Secrets[0] != d.old.Secrets[0] || moved && unitIs(ctx, "pgha-etcd", "enabled") {
			changes = append(changes, change{"Restarted pgha-etcd.", restartEtcd})
		}
	}
	switch {
	case !d.isRunning(ctx, "pgha-agent"):
	case moved || h.Voter != d.old.Voter || !slices.Equal(h.Seeds, d.old.Seeds):
		changes = append(changes, systemctlChange("Restarted pgha-agent. PostgreSQL kept running.", "restart", "pgha-agent"))
	case rewritesConfig:
		changes = append(changes, systemctlChange("Reloaded pgha-agent.", "reload", "pgha-agent"))
	}
	inEffect, _ := os.ReadFile("/run/pgha-vip/keepalived.conf") // the unit copies it when it starts
	outdated := hostfile.Checksum(string(inEffect)) != h.Checksums[h.Path("vip/keepalived.conf")]
	if h.VIP != "" && outdated && d.isRunning(ctx, "pgha-vip") {
		changes = append(changes, systemctlChange("Restarted pgha-vip.", "try-restart", "pgha-vip"))
	}
	return changes
}

func restartEtcd(ctx context.Context) error {
	if err := stopEtcdNow(ctx); err != nil {
		return err
	}
	return systemctl(ctx, "start", "pgha-etcd")
}

// seatChanges returns the changes that start or stop the etcd of an existing host that joins again.
func (d delta) seatChanges(ctx context.Context) (changes []change) {
	if d.t.seat == seatUnknown {
		return nil
	}
	h := d.next
	data := filepath.Join(d.t.config.Pgha.Etcd.DataDir, "etcd")
	marker := etcdserver.RemovedMarker(data)
	readmit := h.Voter && d.t.seat == unseated && (hostdir.Exists(data) || hostdir.Exists(marker))
	active := d.isRunning(ctx, "pgha-etcd")
	if active && (readmit || !h.Voter) {
		changes = append(changes, change{"Stopped pgha-etcd, which is no member.", func(ctx context.Context) error {
			return errors.Join(systemctl(ctx, "disable", "pgha-etcd"), stopEtcdNow(ctx))
		}})
		active = false
	}
	if readmit {
		text := "Kept the data of the former etcd member in " + data + ".removed."
		changes = append(changes, change{text, func(ctx context.Context) error {
			const script = `{ [ ! -e "$1" ] || mv -T --backup=numbered "$1" "$1.removed"; } && rm -f "$2"`
			_, err := runAsPostgres(ctx, "sh", "-c", script, "sh", data, marker)
			return err
		}})
	}
	if d.cmd.flags.startsUnits(h) && h.Voter && (!active || !unitIs(ctx, "pgha-etcd", "enabled")) {
		changes = append(changes, systemctlChange("Enabled and started pgha-etcd.", "enable", "--now", "pgha-etcd"))
	}
	return changes
}
