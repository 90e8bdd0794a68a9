package security

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

// renewer keeps the agent's certificate and PostgreSQL's copy of it up to date, and reports its expiry.
type renewer struct {
	identity *pki.Identity
	dir      string // receives the files for PostgreSQL
}

// registerRenewal adds the renewal, its metric and the route of the CA certificate, unless identity is nil.
func registerRenewal(host *feature.Host, identity *pki.Identity) {
	if identity == nil {
		return
	}
	r := &renewer{identity: identity, dir: host.Settings().Config.Pgha.TLS.Dir}
	host.AddService(feature.Service{Name: "certificate renewal", Run: r.run})
	host.Metrics.MustRegister(r.collector())
	host.REST.Mount(api.Route{Path: api.CAPath, Get: api.Open, Handler: caHandler(identity)})
}

func (r *renewer) run(ctx context.Context, env feature.Env) error {
	// The agent also starts if it cannot replace the files of its previous process.
	writeErr := r.identity.WriteFiles(r.dir)
	stale := false // the server may not have loaded the files
	issuers, sweepUntil := r.identity.Issuers(), time.Time{}
	for {
		current := clientNames(env.Settings().Dynamic.Clients, env.Snapshot())
		r.identity.SetClientNames(mergeNames(r.identity.ClientNames(), current))
		changed, _ := r.identity.Refresh() // the error is in the status
		if changed || writeErr != nil {
			writeErr = r.identity.WriteFiles(r.dir)
			stale = stale || writeErr == nil
			writeErr = errors.Join(writeErr, saveNames(r.identity, r.dir))
		}
		if stale && env.Member.State().Running {
			stale = !reload(ctx, env)
		}
		if changed {
			now := r.identity.Issuers()
			if slices.ContainsFunc(issuers, func(name string) bool { return !slices.Contains(now, name) }) {
				sweepUntil = time.Now().Add(loginWindow)
			}
			issuers = now
		}
		if time.Now().Before(sweepUntil) && env.Member.State().Running {
			if err := EndRevokedSessions(ctx, env, r.identity); err != nil {
				env.Log.Warn("could not end the sessions of a dropped CA", zap.Error(err))
			}
		}
		status := r.identity.Status()
		if changed {
			env.Log.Info("loaded a new TLS certificate or CA", zap.Time("expires", status.NotAfter),
				zap.String("ca", status.CAFingerprint), zap.Int("trusted_cas", status.TrustedCAs))
		}
		env.Problems.Set("certificate", certificateProblems(status, writeErr, time.Now())...)
		if !env.Tick(ctx, pki.RefreshInterval) {
			return nil
		}
	}
}

// reload makes the server read the files again, and reports whether it has.
func reload(ctx context.Context, env feature.Env) bool {
	ctx, cancel := context.WithTimeout(ctx, pki.RefreshInterval)
	defer cancel()
	err := env.Postgres.Status.ReloadCertificate(ctx)
	if err != nil {
		env.Log.Debug("could not reload PostgreSQL's certificate", zap.Error(err))
	}
	return err == nil
}

func certificateProblems(s pki.Status, writeErr error, now time.Time) (found []problem.Problem) {
	const renew = "replace pgha.tls.cert_file and pgha.tls.key_file; no restart is needed"
	at := s.NotAfter.UTC().Format(time.RFC3339)
	switch left := s.NotAfter.Sub(now); {
	case left < 0:
		found = append(found,
			problem.New(problem.CertificateExpiring, "the TLS certificate expired at %s", at).
				WithSeverity(problem.Critical).WithRemedy(renew))
	case left < pki.ExpiryWarning:
		found = append(found,
			problem.New(problem.CertificateExpiring, "the TLS certificate expires at %s", at).WithRemedy(renew))
	}
	if e, ok := errors.AsType[*pki.Error](s.Err); ok {
		found = append(found, Codes().New(TLSReloadFailed, "could not reload %s: %s", e.Setting, e.Problem).
			WithRemedy("%s", errhint.Of(s.Err)))
	} else if err := errors.Join(s.Err, writeErr); err != nil {
		found = append(found, Codes().New(TLSReloadFailed, "%v", err).
			WithRemedy("check the free space and the permissions of pgha.state_dir"))
	}
	return found
}

const (
	// namesFile lists the names for clients, one per line. A name outlasts its member's key and a restart of this
	// agent, because a host's proxy keeps forwarding clients while its agent or the consensus store is down.
	namesFile = "client-names"
	// maxNames is the number of names above which those that are no longer in use are dropped, oldest first.
	maxNames = 32
)

// RestoreNames adds the names for clients that an earlier process has saved in dir to the certificate.
func RestoreNames(identity *pki.Identity, dir string) {
	text, _ := fsutil.ReadSmall(filepath.Join(dir, namesFile), fsutil.SmallFileMax) // the service finds them again
	identity.SetClientNames(strings.Fields(string(text)))
	_, _ = identity.Refresh() // the error is in the status
}

func saveNames(identity *pki.Identity, dir string) error {
	text := strings.Join(identity.ClientNames(), "\n")
	if text == "" {
		return nil
	}
	if err := fsutil.ReplaceIfChanged(filepath.Join(dir, namesFile), []byte(text+"\n"), (*os.File).Sync); err != nil {
		return fmt.Errorf("could not save the names of the certificate: %w", err)
	}
	return nil
}

// clientNames returns the names that a client may have dialed when a proxy forwards it to this member.
func clientNames(c config.Clients, s dcs.Snapshot) []string {
	names := c.Names()
	for _, kv := range s.KVs {
		if !c.Proxy || !strings.HasPrefix(kv.Key, dcs.PrefixMembers) {
			continue
		}
		if u, err := url.Parse(dcs.DecodeMemberData(kv).ConnURL); err == nil && u.Hostname() != "" {
			names = append(names, u.Hostname())
		}
	}
	return names
}

// mergeNames appends those of current that known lacks.
func mergeNames(known, current []string) []string {
	names := slices.Clone(known)
	for _, name := range current {
		if !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	excess := len(names) - maxNames
	return slices.DeleteFunc(names, func(name string) bool {
		if excess <= 0 || slices.Contains(current, name) {
			return false
		}
		excess--
		return true
	})
}

// caHandler serves the CA certificates of identity.
func caHandler(identity *pki.Identity) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/x-pem-file")
		_, _ = w.Write(identity.BundlePEM()) // the client has gone
	})
}
