package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
	"github.com/pgha/pgha/internal/feature/backup/standby"
)

// MemberAnnotation is the annotation of a backup that names the member whose files were copied.
const MemberAnnotation = "pgha-member"

// copyLocal backs up the files of this member.
func (m *Manager) copyLocal(
	ctx context.Context, tool repo.Tool, o repo.BackupOptions, report func(feature.Progress),
) error {
	annotations := map[string]string{MemberAnnotation: m.host.Member.State().Name}
	maps.Copy(annotations, o.Annotations)
	o.Annotations, o.Progress = annotations, func(at repo.Progress) {
		report(feature.Progress{Message: string(o.Type) + " backup", Done: at.Done, Total: at.Total, Unit: "bytes"})
	}
	o.OnDamage = func(message string) {
		if err := m.host.Postgres.Data.RecordDamage("backup: "+message, time.Now()); err != nil {
			m.host.Log.Warn("evidence of damaged pages will be lost when the agent restarts", zap.Error(err))
		}
	}
	return tool.Backup(ctx, o)
}

// serveStandby is the leader's side of a backup of member. The port is open only during this call.
func (m *Manager) serveStandby(
	ctx context.Context, tool repo.Tool, o repo.BackupOptions, member string, send standby.Send,
) error {
	server, ok := tool.(repo.PrimaryServer)
	if !ok || !m.opt.Identity.FromSecret() {
		return fmt.Errorf("%w: a physical backup of a standby requires pgBackRest and a cluster secret",
			standby.ErrUnsuitable)
	}
	c := m.host.Settings().Config
	listen, _, listenErr := config.SplitHostPort(c.RestAPI.Listen, c.Pgha.BackupPort)
	host, _, hostErr := config.SplitHostPort(c.RestAPI.ConnectAddress, c.Pgha.BackupPort)
	keys, err := m.opt.Identity.IssueForHost(host)
	if err := errors.Join(listenErr, hostErr, err); err != nil {
		return err
	}
	if listen == "" || listen == "*" || listen == "0.0.0.0" { // for the REST API, each of these includes IPv6
		listen = "0.0.0.0"
		if strings.Contains(host, ":") {
			listen = "::"
		}
	}
	options := repo.ServerOptions{Listen: listen, Host: host, Port: c.Pgha.BackupPort, KeyPair: keys, Client: member}
	return server.ServePrimary(ctx, options, func(ctx context.Context, primary repo.Primary) error {
		o.Primary = &primary
		return send(ctx, o, nil)
	})
}

// copyStandby is the standby's side.
func (m *Manager) copyStandby(ctx context.Context, params json.RawMessage, report func(feature.Progress)) (any, error) {
	var o repo.BackupOptions
	tool := m.Tool()
	if json.Unmarshal(params, &o) != nil || o.Primary == nil || tool == nil || !m.opt.Identity.FromSecret() {
		return nil, fmt.Errorf("%w: its configuration differs from the leader's", standby.ErrUnsuitable)
	}
	if err := tool.Prepare(); err != nil { // a member that never leads may lack the tool
		return nil, fmt.Errorf("%w: %w", standby.ErrUnsuitable, err)
	}
	return nil, m.copyLocal(ctx, tool, o, report)
}
