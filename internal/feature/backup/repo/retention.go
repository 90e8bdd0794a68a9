package repo

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/lazy"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// Expiry is what a retention deletes from a repository.
type Expiry struct {
	// Backups holds names, oldest first.
	Backups []string `json:"backups,omitempty"`
	// WAL is true if WAL is deleted although no backup is.
	WAL bool `json:"wal,omitempty"`
}

// storedBackup describes a backup for the default retention.
func (l Local) storedBackup(name string, full bool, stop time.Time, annotations map[string]string) election.StoredBackup {
	return election.StoredBackup{
		Name: name, Full: full, Own: annotations[MemberAnnotation] != "",
		Old: stop.Before(l.Now().AddDate(0, 0, -config.DefaultRetentionDays)),
	}
}

// defaultExpiry applies the default retention. It fails if the guard rejects the result.
func defaultExpiry(all []election.StoredBackup) (election.BackupExpiry, error) {
	e := election.BackupsToExpire(all)
	if why := election.BackupExpiryViolation(all, e); why != "" {
		return election.BackupExpiry{}, fmt.Errorf(
			"the safety guard rejected rule %s; this is a bug in pgha, please report it: %s", e.Rule, why)
	}
	return e, nil
}

// backupNames returns the names of the backups for which match returns true.
func backupNames(all []election.StoredBackup, match func(election.StoredBackup) bool) (names []string) {
	for _, b := range all {
		if match(b) {
			names = append(names, b.Name)
		}
	}
	return names
}

func notOwn(b election.StoredBackup) bool { return !b.Own }

// splitFull returns the full backups that e removes, and the number of those that remain.
func splitFull(all []election.StoredBackup, e election.BackupExpiry) (removed []string, remaining int) {
	full := backupNames(all, func(b election.StoredBackup) bool { return b.Full })
	removed = slices.DeleteFunc(slices.Clone(full), func(name string) bool { return !slices.Contains(e.Paths, name) })
	return removed, len(full) - len(removed)
}

// usesDefault reports whether the default retention applies. A list of repositories has no default.
func (p *pgBackRest) usesDefault() bool {
	return p.settings.To != "" && p.userOption("repo1-retention-full") == "" && !p.countsBackups()
}

// countsBackups reports whether the user has changed the unit of the default retention from days to full backups.
func (p *pgBackRest) countsBackups() bool {
	return p.userOption("repo1-retention-full-type") == "count"
}

// stored lists all backups, including those that Catalog omits.
func (p *pgBackRest) stored(ctx context.Context, repo string) (all []election.StoredBackup, _ error) {
	stanza, err := p.info(ctx, repo)
	for _, b := range stanza.Backup {
		stop := time.Unix(b.Timestamp.Stop, 0)
		all = append(all, p.local.storedBackup(b.Label, b.Type == "full", stop, b.Annotation))
	}
	return all, err
}

// removeArguments returns the command that deletes a backup and those that build on it. Without the last option, it
// would also expire WAL.
func (p *pgBackRest) removeArguments(repo, label string) []string {
	return []string{
		"expire", p.repoOption(repo), "--set=" + label, "--" + cmp.Or(repo, p.Repos()[0]) + "-retention-archive=9999999",
	}
}

func (p *pgBackRest) Expire(ctx context.Context, repo string) error {
	if err := p.removeUnreadable(ctx, repo); err != nil {
		return err
	}
	args := []string{"expire", p.repoOption(repo)} // this applies only the options that the user has set
	if p.usesDefault() {
		keepWALOf, err := p.expireByDefault(ctx, repo)
		if err != nil {
			return err
		}
		if keepWALOf > 0 && p.userOption("repo1-retention-archive")+p.userOption("repo1-retention-archive-type") == "" {
			args = append(args, "--repo1-retention-archive="+strconv.Itoa(keepWALOf))
		}
	}
	return p.run(ctx, proc.Cmd{Args: args, Limited: true})
}

// expireByDefault deletes the backups that the default retention selects. It returns the number of full backups from
// the oldest of which on WAL must be kept, or zero for all WAL.
func (p *pgBackRest) expireByDefault(ctx context.Context, repo string) (keepWALOf int, _ error) {
	all, err := p.stored(ctx, repo)
	if err != nil {
		return 0, err
	}
	e, err := defaultExpiry(all)
	removed, remaining := splitFull(all, e)
	for i := 0; err == nil && i < len(removed); i++ {
		err = p.run(ctx, proc.Cmd{Args: p.removeArguments(repo, removed[i]), Limited: true})
	}
	if !e.WAL {
		return 0, err
	}
	return remaining, err
}

var archiveRemoval = lazy.Regexp(` remove archive[, ]`)

// Expiring has pgBackRest evaluate the user's options. Its log is the only result of a dry run, and is only shown.
func (p *pgBackRest) Expiring(ctx context.Context, repo string) (Expiry, error) {
	all, err := p.stored(ctx, repo)
	if err != nil || len(all) == 0 {
		return Expiry{}, err
	}
	var e election.BackupExpiry
	if p.usesDefault() {
		if e, err = defaultExpiry(all); err != nil {
			return Expiry{}, err
		}
	}
	var log bytes.Buffer
	if err := p.run(ctx, proc.Cmd{
		Args: []string{"expire", p.repoOption(repo), "--dry-run"}, OnLine: func(line string) { log.WriteString(line + "\n") },
	}); err != nil {
		return Expiry{}, err
	}
	names := backupNames(all, func(b election.StoredBackup) bool {
		return slices.Contains(e.Paths, b.Name) || bytes.Contains(log.Bytes(), []byte(" remove expired backup "+b.Name+"\n"))
	})
	return Expiry{names, len(names) == 0 && archiveRemoval().Match(log.Bytes())}, nil
}

func (p *pgBackRest) Spared(ctx context.Context, repo string) ([]string, error) {
	if !p.usesDefault() {
		return nil, nil
	}
	all, err := p.stored(ctx, repo)
	return backupNames(all, notOwn), err
}

// stored lists the backups, and the names of those that WAL-G never deletes.
func (w *walG) stored(ctx context.Context) (all []election.StoredBackup, permanent []string, _ error) {
	var c Catalog
	permanent, err := w.listBackups(ctx, &c)
	for _, b := range c.Backups {
		s := w.local.storedBackup(b.Name, b.Type == backupapi.Full, b.Stop, b.Annotations)
		s.Own = s.Own && !slices.Contains(permanent, b.Name)
		all = append(all, s)
	}
	return all, permanent, err
}

func (w *walG) Expire(ctx context.Context, _ string) error {
	keep := w.settings.WALG.Keep
	if keep == 0 {
		all, _, err := w.stored(ctx)
		if err != nil {
			return err
		}
		e, err := defaultExpiry(all)
		var removed []string
		if removed, keep = splitFull(all, e); !e.WAL {
			for i := 0; err == nil && i < len(removed); i++ { // this includes the delta backups that build on it
				_, err = w.run(ctx, nil, "delete", "target", removed[i], "--confirm")
			}
			return err
		}
	}
	_, err := w.run(ctx, nil, "delete", "retain", "FULL", strconv.Itoa(keep), "--confirm")
	return err
}

func (w *walG) Expiring(ctx context.Context, _ string) (Expiry, error) {
	all, permanent, err := w.stored(ctx)
	if err != nil {
		return Expiry{}, err
	}
	keep := w.settings.WALG.Keep
	if keep == 0 {
		e, err := defaultExpiry(all)
		return Expiry{Backups: e.Paths}, err
	}
	for i, b := range slices.Backward(all) {
		if b.Full {
			keep--
		}
		if keep == 0 {
			expires := func(b election.StoredBackup) bool { return !slices.Contains(permanent, b.Name) }
			return Expiry{Backups: backupNames(all[:i], expires)}, nil
		}
	}
	return Expiry{}, nil
}

func (w *walG) Spared(ctx context.Context, _ string) ([]string, error) {
	if w.settings.WALG.Keep != 0 {
		return nil, nil
	}
	all, _, err := w.stored(ctx)
	return backupNames(all, notOwn), err
}
