package majorupgrade

import (
	"context"
	"encoding/json"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
)

const (
	declaredInterval = 3 * time.Second
	// The delay after a failed check doubles between these limits. Checks fail while the members are being restarted
	// with a new image.
	minRetry, maxRetry = 15 * time.Second, 10 * time.Minute
	// rehearsalRetry applies after the new version has rejected objects, because a rehearsal locks every table.
	rehearsalRetry = time.Hour
)

// declared upgrades the cluster to pgha.postgres_version. It runs on the leader.
type declared struct {
	*Upgrader
	host *feature.Host
}

func (d declared) run(ctx context.Context, env feature.Env) error {
	const source = "version"
	defer env.Problems.Clear(source)
	var next time.Time
	var started uint64
	backoff := wait.Backoff{Min: minRetry, Max: maxRetry}
	for range env.Every(ctx, declaredInterval, func() bool { return d.Settings().Dynamic.PostgresVersion != 0 }) {
		want := d.Settings().Dynamic.PostgresVersion
		if want == 0 {
			env.Problems.Clear(source)
			continue
		}
		have, err := d.Local.pg.Data.MajorVersion()
		blocked := func(cause, remedy string) {
			env.Problems.Set(source, Codes().New(UpgradeBlocked,
				"pgha.postgres_version is %d, but the cluster runs PostgreSQL %d: %s", want, have, cause).
				WithRemedy("%s", remedy))
		}
		switch last := d.cluster().Upgrade; {
		case err != nil || have == want:
			env.Problems.Clear(source)
		case last.Kept != "" && last.To == have && last.From == want: // a setting must not discard commits
			blocked("a downgrade discards all commits since the upgrade",
				"run pghactl upgrade revert, or correct the setting")
		case want < have:
			blocked("a downgrade is not possible", "set it to the running version")
		case last.Phase == election.UpgradeFailed && last.To == want: // another attempt means another outage
			blocked("the upgrade failed: "+last.Error, "fix the cause, then run pghactl upgrade")
		case last.Reverted && last.From == want:
			blocked("that upgrade was reverted", "set it to the running version, or run pghactl upgrade")
		case started != 0:
			r, err := feature.NewRecords(d.Store).Get(ctx, started)
			if err != nil || r.Status.Finished() {
				started, next = 0, time.Now().Add(backoff.Next())
				if len(*d.failedObjects.Load()) > 0 {
					next = time.Now().Add(rehearsalRetry)
				}
			}
			if r.Error != "" {
				blocked(r.Error, "fix the cause; the check is repeated automatically")
			}
		case time.Now().After(next):
			params, _ := json.Marshal(Params{To: want}) // it cannot fail for this type
			if r, err := d.host.Start(ctx, Kind, params); err == nil {
				started = r.ID
			} else {
				next = time.Now().Add(minRetry) // usually an operator's upgrade is running
			}
		}
	}
	return nil
}
