package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/pgha/pgha/internal/command/stack"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// resume is the last step of a rollback, and ends the pause of the former manager. A primary that has run under pgha must
// lead by then, or the others would replace it by rules that do not account for those commits.
func (r *migrator) resume(ctx context.Context) error {
	h := r.Host
	server, stopped := r.postmaster()
	// Until all hosts have verified their roles, and on a host that was left behind, this server may be a deposed primary.
	isPrimary := h.IsFirst() && r.Reached > stepStopEtcd && !r.isAlone()
	if isPrimary && stopped != nil { // after a reboot, a paused manager leaves it stopped
		_, err := r.Manager.control(ctx, "restart", h.Cluster, h.Name, "--force")
		return errors.Join(stopped, err)
	}
	if isPrimary || r.Reached > stepStandbys && !r.isAlone() {
		if err := await(ctx, r.requireLeader); err != nil {
			return err
		}
	}
	if stopped == nil && !r.isStandby() {
		if err := r.handBack(ctx, server); err != nil {
			return err
		}
	}
	return r.Manager.setPause(ctx, false)
}

func (r *migrator) requireLeader(ctx context.Context) error {
	members, err := r.Manager.members(ctx)
	if err != nil {
		return err
	}
	leader := members[0]
	if !leader.isRunning() || r.Host.IsFirst() && leader.Member != r.Host.Name {
		return errors.New("the primary does not lead yet")
	}
	// The store's keys may be from before the migration, and about to expire. No standby promotes while the primary's
	// manager responds, and this harmless request fails until it does.
	_, err = r.Manager.control(ctx, "reload", r.Host.Cluster, leader.Member, "--force")
	return err
}

// handBack locks pgha's roles, and has Patroni keep the logical slots that pgha has kept without a declaration.
func (r *migrator) handBack(ctx context.Context, server postmaster) error {
	var slots []struct {
		Name, Database, Plugin string
		Failover               bool
	}
	err := server.queryJSON(ctx, "postgres", fmt.Sprintf(`
SELECT format('ALTER ROLE %%I NOLOGIN PASSWORD NULL', rolname) FROM pg_roles
  WHERE rolname IN ('%s', '%s') OR rolname = '%s' AND %t \gexec
SELECT to_json(ARRAY(SELECT to_jsonb(s) || jsonb_build_object('name', slot_name) FROM pg_replication_slots s
  WHERE slot_type = 'logical' AND NOT temporary));`,
		hostfile.AdoptedReplicationRole, hostfile.AdoptedRewindRole, config.DefaultPoolerUser, !r.Manager.isPgha()), &slots)
	if err != nil || r.Reached <= stepPrimary || len(slots) == 0 {
		return err
	}
	settings, err := r.Manager.settings(ctx)
	if err != nil {
		return err
	}
	var edits []string
	for _, slot := range slots {
		if slot.Failover { // a standby cannot drop the copies that PostgreSQL has made, so they must keep advancing
			edits = append(edits, "-p", "sync_replication_slots=on", "-p", "hot_standby_feedback=on")
		} else if stack.Section(settings, "slots", slot.Name) == nil {
			value, _ := json.Marshal(map[string]string{"type": "logical", "database": slot.Database, "plugin": slot.Plugin}) //nolint:errchkjson // strings always encode
			edits = append(edits, "-s", "slots."+slot.Name+"="+string(value))
		}
	}
	if len(edits) > 0 {
		_, err = r.Manager.control(ctx, append([]string{"edit-config", "--force", "--quiet"}, edits...)...)
	}
	return err
}
