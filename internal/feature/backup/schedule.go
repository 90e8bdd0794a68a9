package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/migrate"
)

const (
	// scheduleInterval is how often the leader reads the operations and starts due jobs.
	scheduleInterval = 2 * time.Second
	// The delay before a failed run is repeated doubles from minRetryDelay to maxRetryDelay.
	minRetryDelay = 10 * time.Second
	maxRetryDelay = time.Hour
	// sameReasonDelay separates unscheduled full backups with the same reason, so that a condition that a backup does
	// not fix cannot make the retention delete all older backups at once.
	sameReasonDelay = 24 * time.Hour
	// noSpaceDelay separates the attempts to start a job that lacks disk space, each of which measures every member.
	noSpaceDelay = 10 * time.Minute
)

// ErrNoSpace is returned by Job.Start if no member has the disk space for the job. That is not a failure of the job.
var ErrNoSpace = errors.New("no member has the disk space")

// attempt is the outcome of the last attempt to start a job.
type attempt struct {
	at  time.Time
	err error
}

// startDue starts the runs, except those that recently lacked disk space. last and the result are keyed by job name.
func startDue(runs []run, last map[string]attempt, now time.Time, start func(run) error) map[string]attempt {
	attempts := map[string]attempt{}
	for _, r := range runs {
		a := last[r.name]
		if !errors.Is(a.err, ErrNoSpace) || now.Sub(a.at) >= noSpaceDelay {
			a = attempt{now, start(r)}
		}
		attempts[r.name] = a
	}
	return attempts
}

// entry is a job as currently configured.
type entry struct {
	Job
	name     string
	schedule config.Schedule
	// params is set for a physical backup. firstRepo marks the repository of a backup that names none.
	params    backupapi.Params
	firstRepo bool
	// recordOnly marks a Job without a schedule. The leader never starts it, and only the operator sees its failure.
	recordOnly bool
}

// match reports whether an operation of the entry's kind is a run of this entry, or includes its work.
func (e entry) match(p backupapi.Params) (own, included bool) {
	if e.Kind != backupapi.Kind {
		return true, false
	}
	if p.Repo != e.params.Repo && (p.Repo != "" || !e.firstRepo) {
		return false, false
	}
	done, wanted := slices.Index(backupTypes(), cmp.Or(p.Type, backupapi.Full)), slices.Index(backupTypes(), e.params.Type)
	return done == wanted, done < wanted
}

// entries lists the jobs, with fuller backups first. A backup has an entry even without a schedule, because operators
// can request it.
func entries(b config.Backup, jobs []Job) []entry {
	var list []entry
	add := func(name string, first bool, t backupapi.Type, s config.Schedule) {
		list = append(list, entry{
			Job: Job{Kind: backupapi.Kind, Retry: true}, name: string(t) + " " + name, schedule: s,
			params: backupapi.Params{Repo: name, Type: t}, firstRepo: first,
		})
	}
	if b.WALG != nil {
		add("repo1", true, backupapi.Full, b.WALG.Schedule)
	}
	if b.PgBackRest != nil {
		for rank, t := range backupTypes() {
			for i, r := range b.PgBackRest.Repos {
				line := []string{r.Schedules.Full, r.Schedules.Differential, r.Schedules.Incremental}[rank]
				add(r.Name, i == 0, t, config.Schedule{Cron: line})
			}
		}
	}
	for _, j := range jobs {
		if s := j.Schedule(b); s.IsSet() || j.OnRequest && (b.PgBackRest != nil || b.WALG != nil) {
			list = append(list, entry{Job: j, name: j.Kind, schedule: s, recordOnly: !s.IsSet()})
		}
	}
	return list
}

// run is the next run of an entry.
type run struct {
	entry
	at time.Time // zero for never
}

// next returns the next run of e. However many scheduled times have passed since the last run, only one run results.
// need is why the repository requires a full backup, or "".
func (s *state) next(e entry, need string) run {
	status, r := s.Jobs[e.name], run{entry: e}
	if e.recordOnly {
		return r
	}
	if e.schedule.IsSet() {
		r.at = e.schedule.Next(status.Since)
	}
	earliest := status.Since
	if status.Failures > 0 {
		backoff := wait.Backoff{Min: minRetryDelay, Max: maxRetryDelay}
		earliest = status.LastFailure.Add(backoff.After(status.Failures))
	}
	consider := func(at time.Time) {
		if r.at.IsZero() || at.Before(r.at) {
			r.at = at
		}
	}
	if status.Owed {
		consider(earliest)
	}
	if e.params.Type != backupapi.Full {
		return r
	}
	r.params.Request, r.params.Reason = s.Request, need
	switch {
	case s.Request > status.Request:
		r.params.Reason = s.RequestReason
		consider(earliest)
	case need != "" && need == status.Reason:
		consider(status.Since.Add(sameReasonDelay))
	case need != "":
		consider(earliest)
	}
	return r
}

// due returns the runs to start now: at most one of each kind, and none of a kind that is still running.
func (s *state) due(list []entry, records []feature.Record, repos repoStatus, now time.Time) []run {
	busy := map[string]bool{backupapi.Kind: !repos.ready}
	for _, r := range records {
		if !r.Status.Finished() && !r.MemberLost {
			busy[r.Kind] = true
		}
	}
	var runs []run
	for _, e := range list {
		r := s.next(e, repos.needs[e.params.Repo])
		// Starting an operation marks the one of a lost member as interrupted.
		lost := slices.ContainsFunc(records, func(record feature.Record) bool {
			return record.MemberLost && e.owns(record)
		})
		if !busy[e.Kind] && !e.recordOnly && (lost || !r.at.IsZero() && !r.at.After(now)) {
			busy[e.Kind] = true
			runs = append(runs, r)
		}
	}
	return runs
}

// owns reports whether an operation is a run of e.
func (e entry) owns(r feature.Record) bool {
	var p backupapi.Params
	_ = json.Unmarshal(r.Params, &p) // other kinds have other parameters, which match ignores
	own, _ := e.match(p)
	return own && r.Kind == e.Kind
}

// hasJobs reports whether a job is configured, or remains in the store after it was removed from the settings.
func (m *Manager) hasJobs() bool {
	if len(entries(m.Settings(), m.jobs)) > 0 {
		return true
	}
	known := readState(m.host.Snapshot())
	return len(known.Jobs) > 0
}

// schedule starts due jobs. It runs on the leader.
func (m *Manager) schedule(ctx context.Context, env feature.Env) error {
	defer env.Problems.Clear("jobs")
	var attempts map[string]attempt
	for range env.Every(ctx, scheduleInterval, m.hasJobs) {
		if !m.hasJobs() {
			continue
		}
		settings := m.Settings()
		list := entries(settings, m.jobs)
		records, err := feature.NewRecords(m.host.Store).List(ctx)
		if err != nil {
			continue // the agent reports that the store is unreachable
		}
		repos, now := m.repoStatus(), time.Now().UTC()
		s, err := m.updateState(ctx, func(s *state) {
			s.record(list, records, now)
			if repos.ready || !settings.Archives() { // otherwise the records are the evidence of missing backups
				s.Repos = repos.records
			}
		})
		if err != nil {
			continue
		}
		var due []run
		if env.Member.State().Running {
			due = s.due(list, records, repos, now)
		}
		attempts = startDue(due, attempts, now, func(r run) error { return m.start(ctx, env, r) })
		env.Problems.Set("jobs", jobProblems(list, s, attempts)...)
	}
	return nil
}

func (m *Manager) start(ctx context.Context, env feature.Env, r run) (err error) {
	var params json.RawMessage
	if r.Kind == backupapi.Kind {
		if params, err = json.Marshal(r.params); err != nil {
			return err
		}
	}
	if r.Start == nil {
		_, err = m.host.Start(ctx, r.Kind, params)
	} else {
		startCtx, cancel := context.WithTimeout(ctx, startTimeout)
		defer cancel()
		err = r.Start(startCtx)
	}
	if errors.Is(err, feature.ErrConflict) || errors.Is(err, context.Canceled) {
		return nil
	}
	if err == nil {
		env.Log.Info("started scheduled job", zap.String("job", r.name),
			zap.String("reason", cmp.Or(r.params.Reason, "schedule")))
	}
	return err
}

// startTimeout keeps a job that contacts other members from delaying the other jobs.
const startTimeout = 20 * time.Second

func jobProblems(list []entry, s state, attempts map[string]attempt) []problem.Problem {
	var problems []problem.Problem
	for _, e := range list {
		what := e.name
		if e.Kind == backupapi.Kind {
			what = string(e.params.Type) + " backup to " + e.params.Repo
		}
		err := attempts[e.name].err
		if errors.Is(err, ErrNoSpace) {
			problems = append(problems, Codes().New(BackupJobPostponed, "%s is postponed: %v", what, err).
				WithRemedy("enlarge one member's volume, or remove pgha.backup.%s", e.name))
			err = nil
		}
		if err != nil {
			problems = append(problems, Codes().New(BackupFailed, "could not start %s: %v", what, err).
				WithRemedy("fix the cause; the leader keeps trying"))
		} else if status := s.Jobs[e.name]; status.Failures > 0 && !e.recordOnly {
			problems = append(problems, Codes().New(BackupFailed, "%s failed: %s", what, status.Error).
				WithRemedy("fix the cause; pghactl backup list shows the next attempt").
				WithField("failures", float64(status.Failures)))
		}
	}
	return problems
}

// stateKey holds the state of the schedule. It has no lease, and no failover decision depends on it.
const stateKey storekey.Key[state] = "pgha/backup"

// state is the value of stateKey.
type state struct {
	Jobs map[string]backupclient.JobStatus `json:"jobs"`
	// Recorded maps each kind to the ID of the last operation that Jobs reflects.
	Recorded map[string]uint64 `json:"recorded"`
	// Request counts the calls of RequestFull, and RequestReason is the reason of the last one.
	Request       uint64 `json:"request,omitempty"`
	RequestReason string `json:"request_reason,omitempty"`
	// Repos holds what a leader last found in each repository that had a backup.
	Repos map[string]repoRecord `json:"repos,omitempty"`
	// Retention identifies the retention settings that were last applied.
	Retention string `json:"retention,omitempty"`
}

// UnmarshalJSON also reads what a leader of an earlier version has written.
func (s *state) UnmarshalJSON(data []byte) error {
	type current state
	return json.Unmarshal(migrate.BackupState(data), (*current)(s))
}

// repoRecord describes a repository that has a backup.
type repoRecord struct {
	// Location is the result of repo.Tool.Location, or "" if it is unknown.
	Location string `json:"location"`
	// WindowStart is the oldest time that can be restored, or zero.
	WindowStart time.Time `json:"window_start,omitzero"`
	// LastFull is the end of the newest full backup. Jobs cannot provide it, because the tool may take another type of
	// backup than the requested one.
	LastFull time.Time `json:"last_full,omitzero"`
}

// readState returns the state. A damaged value counts as empty, and is replaced by the next write.
func readState(snapshot dcs.Snapshot) state {
	s, _ := stateKey.In(snapshot)
	s.makeMaps()
	return s
}

func (s *state) makeMaps() {
	if s.Jobs == nil {
		s.Jobs = map[string]backupclient.JobStatus{}
	}
	if s.Recorded == nil {
		s.Recorded = map[string]uint64{}
	}
}

// updateState applies change to the stored state and returns the result. It writes only if something changed.
func (m *Manager) updateState(ctx context.Context, change func(*state)) (state, error) {
	return stateKey.Update(ctx, m.host.Store, func(s *state) {
		s.makeMaps()
		change(s)
	})
}

// RequestFull makes the leader take a full backup into every repository as soon as it can. A backup that is already
// running does not count. The request survives restarts and failovers, and any member can make it.
func (m *Manager) RequestFull(ctx context.Context, reason string) error {
	_, err := m.updateState(ctx, func(s *state) { s.Request, s.RequestReason = s.Request+1, reason })
	return err
}

// Adopt forgets the backups that the store records, and requests a full backup. It must run on the leader.
func (m *Manager) Adopt(ctx context.Context) error {
	m.locked(func() { m.repos = repoStatus{} }) // the scheduler would record the last listing again
	defer m.requestListing()
	if _, err := m.updateState(ctx, func(s *state) { s.Repos = nil }); err != nil {
		return err
	}
	return m.RequestFull(ctx, "the repository was adopted")
}

// record enters the finished operations that the state does not reflect yet, and forgets jobs that no longer exist.
func (s *state) record(entries []entry, records []feature.Record, now time.Time) {
	jobs := map[string]backupclient.JobStatus{}
	for _, e := range entries {
		status, known := s.Jobs[e.name]
		if !known {
			status = backupclient.JobStatus{Kind: e.Kind, Since: now, Owed: e.Immediately}
		}
		jobs[e.name] = status
	}
	s.Jobs = jobs
	for _, r := range records {
		if !r.Status.Finished() || r.ID <= s.Recorded[r.Kind] {
			continue
		}
		var p backupapi.Params
		if r.Kind == backupapi.Kind {
			_ = json.Unmarshal(r.Params, &p) // validated when the operation was created
		}
		for _, e := range entries {
			if e.Kind != r.Kind {
				continue
			}
			s.Recorded[r.Kind] = r.ID
			if own, included := e.match(p); own || included && r.Status == feature.Succeeded {
				status := s.Jobs[e.name]
				finishRun(&status, r, p, e.Retry, own)
				s.Jobs[e.name] = status
			}
		}
	}
}

// finishRun records the end of a run in j. If own is false, the run belongs to another job that makes this one
// unnecessary.
func finishRun(j *backupclient.JobStatus, r feature.Record, p backupapi.Params, retry, own bool) {
	if r.CreatedAt.After(j.Since) {
		j.Since = r.CreatedAt
	}
	switch r.Status {
	case feature.Interrupted:
		j.Owed = true
		return
	case feature.Failed:
		j.Owed = retry
		j.LastFailure = r.FinishedAt
		j.Error = r.Error
		j.Failures++
		return
	case feature.Succeeded:
		j.Failures, j.Error = 0, ""
		if p.Reason == reasonEmpty { // a successful run has found its backup, so this would be a new occurrence
			p.Reason = ""
		}
		if own {
			j.LastSuccess = r.FinishedAt
			j.Seconds = r.FinishedAt.Sub(r.CreatedAt).Seconds()
			j.Result = r.Result
		}
	default:
	}
	j.Owed = false
	j.Request = max(j.Request, p.Request)
	j.Reason = p.Reason
}

// backupTypes returns the types of backups. Each includes those after it.
func backupTypes() []backupapi.Type {
	return []backupapi.Type{backupapi.Full, backupapi.Differential, backupapi.Incremental}
}
