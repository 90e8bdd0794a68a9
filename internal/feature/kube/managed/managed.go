// Package managed is the agent's side of pgha-operator. It publishes the cluster's status on the leader's pod, and
// carries out the requests that the operator passes on. It is idle in a cluster that was installed with Helm.
package managed

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/api/kube/report"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/kube"
	"github.com/pgha/pgha/internal/feature/kube/kubeclient"
)

const (
	// unmanagedInterval is how often the leader checks whether an operator has taken over the cluster.
	unmanagedInterval = time.Minute
	// observeInterval is how often the other members are queried for their problems while the store shows no change.
	observeInterval = 30 * time.Second
)

// kubernetes is the part of kubeclient.Client that the service uses.
type kubernetes interface {
	Requests(ctx context.Context, pod string) (requests []report.Request, managed bool, err error)
	PublishStatus(ctx context.Context, pod, text string) error
	PublishHeartbeat(ctx context.Context, pod, value string) error
}

type service struct {
	api      kubernetes
	admin    *admin.Client
	jobs     func(context.Context) []backupclient.JobOverview
	requests requests

	rolesPending func() bool
	// configDir holds the configuration files. configSum is their checksum when config was first seen in effect.
	configDir string
	config    *config.Config
	configSum string

	// stored is the part of the last status that came from the store, and observedAt the time of that status.
	stored     report.Status
	observedAt time.Time
	// last is the last status of step, and managed is set while an operator reads it.
	last    report.Status
	managed atomic.Bool
	// published is the value of the annotation, or nil if it is unknown.
	published *string
}

// Features is what the service needs from other features.
type Features struct {
	// BackupJobs returns the schedule and the last outcome of each job.
	BackupJobs func(context.Context) []backupclient.JobOverview
	Restores   Restores
	// RolesPending reports whether declared roles or databases are not applied yet.
	RolesPending func() bool
}

// Restores is the part of restore.Client that requests need.
type Restores interface {
	AcceptAndWait(ctx context.Context, state *cluster.State) error
	Abandon(ctx context.Context, state *cluster.State) error
}

// Register adds the service on Kubernetes. path is the configuration file.
func Register(host *feature.Host, client *admin.Client, features Features, path string) {
	if host.Settings().Config.Pgha.Kubernetes.RoleLabel == "" {
		return
	}
	api, err := kubeclient.InCluster()
	if err != nil {
		return // kube.Register logs it
	}
	s := &service{
		api:          api,
		admin:        client,
		jobs:         features.BackupJobs,
		rolesPending: features.RolesPending,
		configDir:    filepath.Dir(path),
	}
	s.requests.perform = actions{client, host.Env, features.Restores}.perform
	// It is not LeaderOnly, because a switchover would end its context.
	host.AddService(feature.Service{Name: "kubernetes status", Run: s.run})
	host.AddService(feature.Service{Name: "kubernetes heartbeat", Run: s.sendHeartbeats})
}

// responsible reports whether this member publishes the status: it is the leader, or there is none.
func responsible(env feature.Env) bool {
	state := env.Member.State()
	return state.Leader == "" || state.Leader == state.Name
}

func (s *service) run(ctx context.Context, env feature.Env) error {
	var lastError feature.LastError
	for {
		interval, err := s.step(ctx, env)
		if lastError.Record(err) && ctx.Err() == nil {
			env.Log.Warn("could not update the status for pgha-operator", zap.Error(err))
		}
		if err == nil && !responsible(env) && s.published != nil && *s.published == "" {
			env.Await(ctx, func() bool {
				s.loadedChecksum(env.Settings().Config) // later, the files may be newer than what was loaded
				return responsible(env)
			})
		}
		if !env.Tick(ctx, interval) {
			return nil
		}
	}
}

// step starts new requests and publishes the status. It returns the time until the next step.
func (s *service) step(ctx context.Context, env feature.Env) (time.Duration, error) {
	self := env.Member.State()
	configSum := s.loadedChecksum(env.Settings().Config)
	wanted, managed, err := s.api.Requests(ctx, self.Name)
	s.managed.Store(managed || err != nil && s.managed.Load())
	switch {
	case err != nil:
		return feature.TickInterval, err
	case !managed:
		s.published = new("")
		return unmanagedInterval, nil
	case !self.Joined:
		text, _ := json.Marshal(unjoinedStatus(self.Name, env.Status().Loop.Problems))
		return feature.TickInterval, s.publish(ctx, self.Name, string(text))
	}
	state := cluster.Decode(env.Snapshot(), self.Scope)
	if !responsible(env) {
		s.stored, s.observedAt = report.Status{}, time.Time{}
		s.last = report.Status{}
		return feature.TickInterval, errors.Join(s.requests.start(ctx, env, state, nil), s.publish(ctx, self.Name, ""))
	}
	err = s.requests.start(ctx, env, state, wanted)

	stored := storedStatus(state, env, s.rolesPending())
	stored.Config = configSum
	if reflect.DeepEqual(stored, s.stored) && time.Since(s.observedAt) < observeInterval {
		return feature.TickInterval, err
	}
	err = errors.Join(err, s.announceOutage(ctx, self.Name, stored.Critical))
	status := s.observe(ctx, state, stored, env.Settings().Dynamic.PostgresVersion)
	// The members report a rejected parameter, and withdraw that report, shortly after the settings have changed.
	unchecked := s.stored.Config != "" && (s.stored.Config != stored.Config || s.stored.Pending != stored.Pending)
	if unchecked {
		status.Pending, status.Refused = cmp.Or(status.Pending, "the members are checking the settings"), ""
	}
	text, _ := json.Marshal(status) // plain structs always have a JSON form
	if failed := s.publish(ctx, self.Name, string(text)); failed != nil {
		return feature.TickInterval, errors.Join(err, failed)
	}
	s.stored, s.observedAt = stored, time.Now()
	s.last = status
	if unchecked || status.Critical != "" || status.Pending != "" || status.Refused != "" {
		// What follows may not be visible in the store.
		s.observedAt = time.Time{}
	}
	return feature.TickInterval, err
}

// announceOutage adds a new outage to the last status at once, because the diagnosis waits for the hosts that are down.
func (s *service) announceOutage(ctx context.Context, pod, outage string) error {
	if outage == "" || !s.last.Writable || s.last.Critical != "" {
		return nil
	}
	s.last.Headline, s.last.Critical = outage, outage
	text, _ := json.Marshal(s.last) // plain structs always have a JSON form
	return s.publish(ctx, pod, string(text))
}

func (s *service) publish(ctx context.Context, pod, text string) error {
	if s.published != nil && *s.published == text {
		return nil
	}
	s.published = nil
	if err := s.api.PublishStatus(ctx, pod, text); err != nil {
		return err
	}
	s.published = &text
	return nil
}

// loadedChecksum reads the files only after a reload, so that a file that was delivered but rejected does not count.
func (s *service) loadedChecksum(current *config.Config) string {
	if current != s.config {
		s.config = current
		s.configSum = report.Checksum(func(name string) string {
			text, _ := os.ReadFile(filepath.Join(s.configDir, name)) // an unreadable file gives another checksum
			return string(text)
		})
	}
	return s.configSum
}

// These limits keep a status below the gateway's limit of a request.
const (
	maxProblems     = 8
	maxMessageBytes = 500
)

// storedStatus returns the part of the status that needs no I/O.
func storedStatus(state *cluster.State, env feature.Env, rolesPending bool) report.Status {
	self := env.Member.State()
	s := report.Status{Epoch: state.LeaderEpoch.Epoch}
	s.Leader = self.Leader
	s.Writable = env.Member.LeaderFor() > 0 && (self.Writable || state.Config.StandbyCluster && self.Running)
	blocked := func(p cluster.Problem) bool { return p.Code == problem.CommitsBlocked }
	if env.Status().Loop.NoWrites || slices.ContainsFunc(cluster.Problems(state), blocked) {
		s.Critical = "no member accepts writes"
	}
	switch {
	case state.Upgrade.Active():
		s.Pending = "a major upgrade is in progress"
	case state.Restore.Active():
		s.Pending = "a restore is in progress"
	case s.Writable: // no other change explains a missing leader
		s.Pending = pendingSettings(state, env.Settings(), rolesPending)
	}
	for _, m := range state.Members {
		replicates := m.ReplicationState == "streaming" || m.Member.Tags.NoStream
		if m.State == election.StateRunning && (state.IsLeader(m) || replicates) {
			s.Healthy = append(s.Healthy, m.Name)
		}
	}
	if changes := admin.RoleChanges(state); len(changes) > 0 {
		last := changes[len(changes)-1]
		s.LastRoleChange = &report.Result{
			ID:      strconv.FormatUint(last.Epoch, 10),
			State:   kube.RoleChangeReason(last),
			Message: last.Summary(),
		}
	}
	s.Restore = restoreResult(state.Restore)
	records, _ := requestsKey.In(state.Snapshot)
	for _, r := range records {
		s.Requests = append(s.Requests, r.Result)
	}
	return s
}

// unjoinedStatus returns the status of a member that has not read the consensus store. Its empty snapshot would
// describe a cluster that was never bootstrapped.
func unjoinedStatus(name string, problems []problem.Problem) report.Status {
	parts := []string{name + " has not joined the cluster"}
	for _, p := range problems {
		parts = append(parts, p.Summary)
	}
	text := truncate(strings.Join(parts, "; "))
	return report.Status{Headline: text, Critical: text}
}

// The pending changes that the leader can refuse.
const (
	settingsNotApplied = "the settings have not been applied"
	rolesNotApplied    = "the roles and databases have not been applied"
)

// pendingSettings describes the first declared change that the agents have not completed, or returns "".
func pendingSettings(state *cluster.State, settings *feature.Settings, rolesPending bool) string {
	local := &settings.Config.Pgha
	if state.DeclaresOtherwise(settings.Config.Name, local.DeclaredID) != "" {
		return "the settings have not reached all members"
	}
	for _, m := range state.Members {
		if m.PendingRestart && settings.Dynamic.Maintenance.AutoRestart {
			return "member " + m.Name + " has a pending restart"
		}
	}
	if _, changed, err := config.Declare(state.Config.Raw, local.Declared); err == nil && changed {
		return settingsNotApplied
	}
	if rolesPending && !state.Config.StandbyCluster {
		return rolesNotApplied
	}
	return ""
}

func restoreResult(r election.Restore) *report.Result {
	plan, err := backupclient.RestorePlanOf(r)
	if r.ID == 0 || err != nil {
		return nil
	}
	message := fmt.Sprintf("restore of member %s to %s: %s", r.Member, plan.Target, r.Phase)
	if r.Phase == election.RestoreReady && !r.Accept {
		message += "; accept or abandon it"
	}
	if r.Error != "" {
		message += ": " + r.Error
	}
	id := cmp.Or(plan.Declared, strconv.FormatInt(r.ID, 10))
	return &report.Result{ID: id, State: string(r.Phase), Message: truncate(message)}
}

// observe completes a status with the problems that the members report, the version and the backups.
// declared is pgha.postgres_version, or zero.
func (s *service) observe(ctx context.Context, state *cluster.State, status report.Status, declared int) report.Status {
	view := s.admin.Inspect(ctx, state)
	s.admin.AddVersions(ctx, view)
	status.Headline = truncate(strings.TrimSuffix(view.Headline.Text+": "+view.Headline.Reason, ": "))
	if view.Headline.Severity == problem.Critical {
		status.Critical = status.Headline
	}
	for _, m := range view.Members {
		if m.Name == status.Leader {
			status.Version = m.PostgreSQLVersion
		}
	}
	for _, p := range view.Incidents {
		text := describe(p)
		if p.Severity == problem.Critical {
			status.Critical = cmp.Or(status.Critical, text)
		}
		if p.Severity != problem.Info && len(status.Problems) < maxProblems {
			status.Problems = append(status.Problems, text)
		}
	}
	explain(&status, declared, view.Problems)
	ctx, cancel := context.WithTimeout(ctx, feature.TickInterval)
	defer cancel()
	for _, j := range s.jobs(ctx) {
		if !slices.Contains([]string{backupapi.Kind, dumpapi.Kind}, j.Kind) {
			continue
		}
		if j.LastSuccess.After(status.LastBackup) {
			status.LastBackup = j.LastSuccess.UTC().Truncate(time.Second)
		}
		status.BackupError = cmp.Or(status.BackupError, truncate(j.Error))
	}
	return status
}

// explain sets status.Refused if the cluster will not reach its declared state without a correction. While a change is
// pending, only a refusal of that change counts, because the change may be the correction of another mistake. A problem
// that blames no setting may end with a retry.
func explain(status *report.Status, declared int, problems []cluster.Problem) {
	var running int
	_, _ = fmt.Sscanf(status.Version, "%d", &running) // zero if it is unknown
	settled := status.Pending == "" && status.Writable
	otherVersion := settled && declared != 0 && running != 0 && running != declared
	if otherVersion {
		status.Pending = fmt.Sprintf("postgresVersion is %d, but the cluster runs PostgreSQL %d; "+
			"use an image with both versions for an upgrade, or set postgresVersion to %[2]d", declared, running)
	}
	for _, p := range problems {
		switch {
		case p.Code == problem.BootstrapFailed && !status.Writable,
			p.Code == problem.UpgradeBlocked && p.Setting != "" && otherVersion,
			p.Code == problem.DeclaredConfigRefused && status.Pending == settingsNotApplied,
			p.Code == problem.DeclaredObjectsNotApplied && p.Setting != "" && status.Pending == rolesNotApplied,
			p.Code == problem.ConfigFileInvalid && settled,
			p.Code == problem.RulesRejected,
			p.Code == problem.ParameterRejected && p.Setting != "" && settled:
			status.Refused = cmp.Or(status.Refused, describe(p))
		}
	}
}

func describe(p cluster.Problem) string {
	p.Summary = p.Cause()
	return truncate(p.String())
}

func truncate(text string) string { return safetext.Truncate(text, maxMessageBytes) }
