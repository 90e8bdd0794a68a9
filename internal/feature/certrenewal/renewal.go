// Package certrenewal keeps the agent's certificate and PostgreSQL's copy of it up to date, and reports its expiry.
package certrenewal

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/feature"
)

// Renewer is the service that refreshes an identity.
type Renewer struct {
	Identity *pki.Identity
	// Dir receives the files for PostgreSQL.
	Dir string
	// Reload makes PostgreSQL read the files again.
	Reload func(context.Context) error
}

// Run is the function of a feature.Service.
func (r *Renewer) Run(ctx context.Context, env feature.Env) error {
	tick := time.NewTicker(pki.RefreshInterval)
	defer tick.Stop()
	// The agent also starts if it cannot replace the files of its previous process.
	writeErr := r.Identity.WriteFiles(r.Dir)
	for {
		changed, _ := r.Identity.Refresh() // the error is in the status
		if changed || writeErr != nil {
			if writeErr = r.Identity.WriteFiles(r.Dir); writeErr == nil {
				r.reload(ctx, env.Log)
			}
		}
		status := r.Identity.Status()
		if changed {
			env.Log.Info("loaded a new TLS certificate or CA", zap.Time("expires", status.NotAfter),
				zap.String("ca", status.CAFingerprint), zap.Int("trusted_cas", status.TrustedCAs))
		}
		env.Problems.Set("certificate", problems(status, writeErr, time.Now())...)
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// reload may fail: a stopped server reads the files when it starts, and the agent's periodic check of the settings
// reloads a server whose certificate has changed.
func (r *Renewer) reload(ctx context.Context, log *zap.Logger) {
	ctx, cancel := context.WithTimeout(ctx, pki.RefreshInterval)
	defer cancel()
	if err := r.Reload(ctx); err != nil {
		log.Debug("could not reload PostgreSQL's certificate", zap.Error(err))
	}
}

func problems(s pki.Status, writeErr error, now time.Time) (found []problem.Problem) {
	const renew = "replace pgha.tls.cert_file and pgha.tls.key_file; no restart is needed"
	at := s.NotAfter.UTC().Format(time.RFC3339)
	switch left := s.NotAfter.Sub(now); {
	case left < 0:
		found = append(found, problem.New(problem.CertificateExpired, "the TLS certificate expired at %s", at).WithRemedy(renew))
	case left < pki.ExpiryWarning:
		found = append(found, problem.New(problem.CertificateExpiring, "the TLS certificate expires at %s", at).WithRemedy(renew))
	}
	if e, ok := errors.AsType[*pki.Error](s.Err); ok {
		found = append(found, problem.New(problem.TLSReloadFailed, "could not reload %s: %s", e.Setting, e.Problem).
			WithRemedy("%s", errhint.Of(s.Err)))
	} else if err := errors.Join(s.Err, writeErr); err != nil {
		found = append(found, problem.New(problem.TLSReloadFailed, "%v", err).
			WithRemedy("check the free space and the permissions of pgha.state_dir"))
	}
	return found
}
