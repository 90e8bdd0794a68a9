// Package certrenewal keeps the agent's certificate and PostgreSQL's copy of it up to date, and reports its expiry.
package certrenewal

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

// renewer is the service that refreshes an identity.
type renewer struct {
	identity *pki.Identity
	dir      string // receives the files for PostgreSQL
}

// Register adds the renewal, its metric and the route of the CA certificate, unless identity is nil.
func Register(host *feature.Host, identity *pki.Identity) {
	if identity == nil {
		return
	}
	r := &renewer{identity: identity, dir: host.Settings().Config.Pgha.TLS.Dir}
	host.AddService(feature.Service{Name: "certificate renewal", Run: r.run})
	host.Metrics.MustRegister(r.collector())
	host.REST.Mount(restapi.Route{Path: restapi.CAPath, Get: restapi.Open, Handler: restapi.CAHandler(identity)})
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
		env.Problems.Set("certificate", problems(status, writeErr, time.Now())...)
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

func problems(s pki.Status, writeErr error, now time.Time) (found []problem.Problem) {
	const renew = "replace pgha.tls.cert_file and pgha.tls.key_file; no restart is needed"
	at := s.NotAfter.UTC().Format(time.RFC3339)
	switch left := s.NotAfter.Sub(now); {
	case left < 0:
		found = append(found,
			Codes().New(CertificateExpiring, "the TLS certificate expired at %s", at).
				WithSeverity(problem.Critical).WithRemedy(renew))
	case left < pki.ExpiryWarning:
		found = append(found,
			Codes().New(CertificateExpiring, "the TLS certificate expires at %s", at).WithRemedy(renew))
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
