package setup

import (
	"cmp"
	"context"
	"crypto/rand"

	"github.com/pgha/pgha/internal/base/errhint"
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
		if err := t.createAppPassword(f); err != nil {
			return nil, err
		}
	}
	t.newVIP = true
	t.checks = append(t.checks, t.checkAdoptedAddresses)
	t.checkRepository = t.repository().checkUnused
	return t, setNewSettings(h)
}

// createAppPassword chooses the password of the role app. It does not derive from the token, so that a new token does
// not lock the applications out.
func (t *transition) createAppPassword(f facts) (err error) {
	t.app = appRole{password: cmp.Or(f.appPassword, rand.Text()), created: true}
	t.host.AppVerifier, err = postgres.SCRAMVerifier(t.app.password)
	return err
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
	if h.IsCloned() && h.IsFirst() {
		return nil, errhint.Flag("token", "", "this host ("+h.Address+") is the first of a second site or a copy",
			"repeat the command with --standby or --copy that has set it up\n"+joinHint)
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
	t.checks = append(t.checks, t.checkAdoptedAddresses, t.checkNeeds)
	t.checkRepository = t.repository().checkUnusedOrRunning
	if h.SiteID != "" && h.OtherSite != nil {
		t.checkRepository = t.repository().checkShared
	}
	return t, setNewSettings(h)
}
