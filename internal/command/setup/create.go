package setup

import (
	"cmp"
	"context"
	"crypto/rand"

	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres"
)

// createCluster is the transition of the first host of a new cluster, which generates the token.
func createCluster(ctx context.Context, _ *hostfile.Host, o Options, f facts) (*transition, error) {
	h, err := hostOfFlags(o)
	if err != nil {
		return nil, err
	}
	if err := identify(ctx, h, o, f.machine); err != nil {
		return nil, err
	}
	t, err := newServer(h, o, f)
	if err != nil {
		return nil, err
	}
	h.BackupMarker = newBackupMarker(h, t.backup)
	if err := choosePostgres(ctx, h, f.machine); err != nil {
		return nil, err
	}
	if h.Adopted == "" {
		// It does not derive from the token, so that a new token does not lock the applications out.
		t.app = appRole{password: cmp.Or(f.appPassword, rand.Text()), created: true}
		if h.AppVerifier, err = postgres.SCRAMVerifier(t.app.password); err != nil {
			return nil, err
		}
	}
	t.newVIP = true
	t.checks = append(t.checks, t.checkAdoptedAddresses)
	t.checkRepository = t.repository().checkUnused
	return t, setNewSettings(h)
}

// enterCluster is the transition of a further host of a new cluster, which the token lists.
func enterCluster(ctx context.Context, _ *hostfile.Host, o Options, f facts) (*transition, error) {
	h, err := hostOfToken(o)
	if err != nil {
		return nil, err
	}
	if err := checkTokenFlags(o, h.Choices); err != nil {
		return nil, err
	}
	if err := identify(ctx, h, o, f.machine); err != nil {
		return nil, err
	}
	if h.IsWitness() {
		return &transition{host: h}, nil
	}
	t, err := newServer(h, o, f)
	if err != nil {
		return nil, err
	}
	if err := choosePostgres(ctx, h, f.machine); err != nil {
		return nil, err
	}
	t.app.password = f.appPassword
	t.checks = append(t.checks, t.checkAdoptedAddresses, t.checkAdoptedNeeds)
	t.checkRepository = t.repository().checkUnusedOrRunning
	return t, setNewSettings(h)
}
