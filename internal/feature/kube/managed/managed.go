// Package managed is the agent's side of pgha-operator. It publishes the cluster's status on the leader's pod, and
// carries out the requests that the operator passes on. It is idle in a cluster that was installed with Helm.
package managed

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/feature/kube"
	"github.com/pgha/pgha/internal/feature/kube/report"
)

const (
	// unmanagedInterval is how often the leader checks whether an operator has taken over the cluster.
	unmanagedInterval = time.Minute
	// observeInterval is how often the other members are queried for their problems while the store shows no change.
	observeInterval = 30 * time.Second
)

// kubernetes is the part of kube.Client that the service uses.
type kubernetes interface {
	Requests(ctx context.Context, pod string) (requests []report.Request, managed bool, err error)
	PublishStatus(ctx context.Context, pod, text string) error
}

type service struct {
	api      kubernetes
	admin    *admin.Client
	jobs     func(context.Context) []backup.JobOverview
	requests requests

	rolesPending func() bool
	// configDir holds the configuration files. configSum is their checksum when config was first seen in effect.
	configDir string
	config    *config.Config
	configSum string

	// stored is the part of the last status that came from the store, and observedAt the time of that status.
	stored     report.Status
	observedAt time.Time
	// published is the value of the annotation, or nil if it is unknown.
	published *string
}

// Register adds the service on Kubernetes. rolesPending reports whether declared roles or databases are not applied
// yet, and path is the configuration file.
func Register(
	host *feature.Host, client *admin.Client, backups *backup.Manager, rolesPending func() bool, path string,
) {
	if host.Settings().Config.Pgha.Kubernetes.RoleLabel == "" {
		return
	}
	api, err := kube.InCluster()
	if err != nil {
		return // kube.Register logs it
	}
	s := &service{
		api:          api,
		admin:        client,
		jobs:         backups.Jobs,
		rolesPending: rolesPending,
		configDir:    filepath.Dir(path),
	}
	s.requests.perform = actions{client, host.Env}.perform
	// It is not LeaderOnly, because a switchover would end its context.
	host.AddService(feature.Service{Name: "kubernetes status", Run: s.run})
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
		s.observedAt = time.Time{}
		return feature.TickInterval, errors.Join(s.requests.start(ctx, env, state, nil), s.publish(ctx, self.Name, ""))
	}
	err = s.requests.start(ctx, env, state, wanted)

	stored := storedStatus(state, env, s.rolesPending())
	stored.Config = configSum
	if reflect.DeepEqual(stored, s.stored) && time.Since(s.observedAt) < observeInterval {
		return feature.TickInterval, err
	}
	status := s.observe(ctx, state, stored, env.Settings().Dynamic.PostgresVersion)
	text, _ := json.Marshal(status) // plain structs always have a JSON form
	if failed := s.publish(ctx, self.Name, string(text)); failed != nil {
		return feature.TickInterval, errors.Join(err, failed)
	}
	s.stored, s.observedAt = stored, time.Now()
	if status.Critical != "" { // its end may not be visible in the store
		s.observedAt = time.Time{}
	}
	return feature.TickInterval, err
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
