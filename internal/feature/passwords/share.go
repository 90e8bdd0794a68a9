package passwords

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

// SharePath is the REST route on which members exchange passwords. It must require member credentials.
const SharePath = "/pgha/passwords"

const (
	peerTimeout   = 5 * time.Second
	syncInterval  = 2 * time.Second
	fetchInterval = 3 * time.Second
	// exportInterval is how often deleted files are noticed.
	exportInterval = 30 * time.Second
	// missingDelay is how long a password may be missing before that is reported.
	missingDelay = 10 * time.Second
)

// ServeHTTP returns the vault for GET, and adopts the passwords in a POST. An empty POST tests whether this member
// can reload its configuration. Without mutual TLS it refuses all requests.
func (v *Vault) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !v.shared || r.TLS == nil {
		api.WriteFailure(w, http.StatusForbidden, "tls_required",
			errors.New("passwords are shared only if pgha.tls is required"))
		return
	}
	if r.Method == http.MethodGet {
		feature.Get(SharePath, api.Member, func(context.Context) map[string]entry { return v.all() }).ServeHTTP(w,
			r)
		return
	}
	feature.Route[map[string]entry, feature.NoBody]{
		Method: http.MethodPost,
		Path:   SharePath,
		Serve:  v.adopt,
	}.ServeHTTP(w, r)
}

func (v *Vault) adopt(_ *http.Request, theirs map[string]entry) (none feature.NoBody, _ error) {
	err := v.merge(theirs)
	if len(theirs) == 0 {
		err = v.opts.Reload()
	} else if err == nil {
		err = errors.Join(v.activate(), v.export())
	}
	for _, a := range accounts(v.opts.Config()) {
		if e, sent := theirs[a.name]; err == nil && sent && a.password.Reveal() != e.Password {
			err = fmt.Errorf("%s differs from the leader's, and remains in effect", a.setting)
		}
	}
	if err != nil {
		return none, feature.Refuse(http.StatusInternalServerError, "internal", err)
	}
	return none, nil
}

func (v *Vault) members() []cluster.Member {
	return cluster.Decode(v.opts.Snapshot(), v.opts.Config().Scope).Members
}

// eachPeer calls f for all other members in parallel, and returns the failures. Without mutual TLS it does nothing.
func (v *Vault) eachPeer(ctx context.Context, f func(ctx context.Context, to client.Target) error) []string {
	if !v.shared {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	members := v.members()
	failures := make([]string, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		if m.Name != v.opts.Config().Name {
			wg.Go(func() {
				if err := f(ctx, client.To(m.Member)); err != nil {
					failures[i] = fmt.Sprintf("member %s: %v", m.Name, err)
				}
			})
		}
	}
	wg.Wait()
	return slices.DeleteFunc(failures, func(s string) bool { return s == "" })
}

func (v *Vault) push(ctx context.Context, entries map[string]entry) (failures []string) {
	return v.eachPeer(ctx, func(ctx context.Context, to client.Target) error {
		_, err := v.opts.Request(ctx, http.MethodPost, to, SharePath, entries)
		return err
	})
}

func (v *Vault) fetch(ctx context.Context) (failures []string) {
	return v.eachPeer(ctx, func(ctx context.Context, to client.Target) error {
		body, err := v.opts.Request(ctx, http.MethodGet, to, SharePath, nil)
		if err != nil {
			return err
		}
		var theirs map[string]entry
		if json.Unmarshal(body, &theirs) != nil {
			return errors.New("could not decode the response")
		}
		return v.merge(theirs)
	})
}

// prepare fetches the newest passwords, and returns the reason for each member that could not use a new one.
func (v *Vault) prepare(ctx context.Context) (failures []string) {
	failures = v.fetch(ctx)
	if len(failures) > 0 {
		return failures
	}
	if err := v.opts.Reload(); err != nil {
		return []string{fmt.Sprintf("member %s: %v", v.opts.Config().Name, err)}
	}
	return v.push(ctx, map[string]entry{})
}

func (v *Vault) fetchIfDue(ctx context.Context) {
	v.mu.Lock()
	due := time.Since(v.lastFetch) >= fetchInterval
	if due {
		v.lastFetch = time.Now()
	}
	v.mu.Unlock()
	if due {
		v.fetch(ctx) // what matters is whether a password is still missing afterwards
	}
}

// recordVersions writes the vault's versions to a consensus store that has lost them.
func (v *Vault) recordVersions(ctx context.Context) error {
	entries, snapshot := v.all(), v.opts.Snapshot()
	raise := func(versions *map[string]int64) {
		if *versions == nil {
			*versions = map[string]int64{}
		}
		for name, e := range entries {
			(*versions)[name] = max((*versions)[name], e.Version)
		}
	}
	recorded, _ := versionsKey.In(snapshot)
	wanted := maps.Clone(recorded)
	raise(&wanted)
	if _, exists := snapshot.Get(dcs.KeyConfig); !exists || maps.Equal(recorded, wanted) {
		return nil
	}
	_, err := versionsKey.Update(ctx, v.opts.Store, raise)
	return err
}

// Service returns the service that keeps the vault, the configuration in effect and the files up to date.
func (v *Vault) Service() feature.Service {
	return feature.Service{Name: "passwords", Run: func(ctx context.Context, env feature.Env) error {
		inUse := func() bool { return len(v.all()) > 0 || len(v.outdated()) > 0 }
		for env.Await(ctx, inUse) {
			s := syncer{vault: v, complete: time.Now()}
			for ok := true; ok && inUse(); ok = env.Tick(ctx, syncInterval) {
				if env.Member.State().Joined {
					env.Problems.Set("passwords", s.sync(ctx)...)
				}
			}
			env.Problems.Clear("passwords")
		}
		return nil
	}}
}

type syncer struct {
	vault    *Vault
	complete time.Time // when no password was missing
	exported time.Time
	// addresses are those in the exported files.
	addresses []string
}

func (s *syncer) sync(ctx context.Context) (problems []problem.Problem) {
	v := s.vault
	missing := v.outdated()
	if err := v.resolvePending(); err != nil {
		problems = append(problems, Codes().New(PasswordNotApplied, "%v", err))
	}
	if left := v.outdated(); !slices.Equal(left, missing) {
		missing, s.exported = left, time.Time{}
	}
	if len(missing) > 0 && v.shared {
		v.fetchIfDue(ctx)
		missing, s.exported = v.outdated(), time.Time{}
	}
	entries := v.all()
	// Without sharing, it is normal to have no copy. Only an outdated one misleads.
	missing = slices.DeleteFunc(missing, func(name string) bool { return !v.shared && entries[name].Password == "" })
	if len(missing) == 0 {
		s.complete = time.Now()
	} else if time.Since(s.complete) > missingDelay {
		problems = append(problems, problem.New(problem.PasswordUnavailable,
			"this member does not have the current password of %s", strings.Join(missing, ", ")).
			WithRemedy(
				"start the member that has it, or run pghactl rotate-password; sharing passwords needs pgha.tls",
			))
	}
	if len(entries) == 0 {
		return problems
	}
	_ = v.recordVersions(ctx) // retried; an unreachable store is reported elsewhere
	err := v.activate()
	addresses := v.addresses()
	if err == nil && (time.Since(s.exported) >= exportInterval || !slices.Equal(addresses, s.addresses)) {
		if err = v.export(); err == nil {
			s.exported, s.addresses = time.Now(), addresses
		}
	}
	if err != nil {
		problems = append(problems, Codes().New(PasswordNotApplied, "%v", err))
	}
	return problems
}
