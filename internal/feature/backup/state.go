package backup

import (
	"context"
	"encoding/json"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/backup/repo"
)

// stateKey holds the state of the schedule. It has no lease, and no failover decision depends on it.
const stateKey storekey.Key[state] = "pgha/backup"

// state is the value of stateKey.
type state struct {
	Jobs map[string]JobStatus `json:"jobs"`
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

// repoRecord describes a repository that has a backup.
type repoRecord struct {
	// Location is the result of repo.Tool.Location.
	Location string `json:"location"`
	// WindowStart is the oldest time that can be restored, or zero.
	WindowStart time.Time `json:"window_start,omitzero"`
	// LastFull is the end of the newest full backup. Jobs cannot provide it, because the tool may take another type of
	// backup than the requested one.
	LastFull time.Time `json:"last_full,omitzero"`
}

// JobStatus is the outcome of the runs of one job, whether they were scheduled or requested.
type JobStatus struct {
	Kind string `json:"kind"`
	// LastSuccess is when the last successful run ended. Seconds and Result belong to that run.
	LastSuccess time.Time       `json:"last_success,omitzero"`
	Seconds     float64         `json:"duration_seconds,omitempty"`
	Result      json.RawMessage `json:"result,omitempty"`
	LastFailure time.Time       `json:"last_failure,omitzero"`
	// Failures counts the failed runs since the last success, and Error is the cause of the last one.
	Failures int    `json:"failures,omitempty"`
	Error    string `json:"error,omitempty"`

	// Since is the start of the last finished run, or when the job was configured. Scheduled times until then are done.
	Since time.Time `json:"since,omitzero"`
	// Owed means that a run is due regardless of the schedule, because the last one did not complete.
	Owed bool `json:"owed,omitempty"`
	// Request and Reason are those of the last backup that succeeded or was canceled.
	Request uint64 `json:"request,omitempty"`
	Reason  string `json:"reason,omitempty"`
}

// readState returns the state. A damaged value counts as empty, and is replaced by the next write.
func readState(snapshot dcs.Snapshot) state {
	s, _ := stateKey.In(snapshot)
	s.makeMaps()
	return s
}

func (s *state) makeMaps() {
	if s.Jobs == nil {
		s.Jobs = map[string]JobStatus{}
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

// Adopt forgets the backups that the store records, so that an empty repository is initialized again, and requests a
// full backup. It must run on the leader.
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
	jobs := map[string]JobStatus{}
	for _, e := range entries {
		status, known := s.Jobs[e.name]
		if !known {
			status = JobStatus{Kind: e.Kind, Since: now, Owed: e.Immediately}
		}
		jobs[e.name] = status
	}
	s.Jobs = jobs
	for _, r := range records {
		if !r.Status.Finished() || r.ID <= s.Recorded[r.Kind] {
			continue
		}
		var p Params
		if r.Kind == Kind {
			_ = json.Unmarshal(r.Params, &p) // validated when the operation was created
		}
		for _, e := range entries {
			if e.Kind != r.Kind {
				continue
			}
			s.Recorded[r.Kind] = r.ID
			if own, included := e.match(p); own || included && r.Status == feature.Succeeded {
				status := s.Jobs[e.name]
				status.finish(r, p, e.Retry, own)
				s.Jobs[e.name] = status
			}
		}
	}
}

// finish records the end of a run. If own is false, the run belongs to another job that makes this one unnecessary.
func (j *JobStatus) finish(r feature.Record, p Params, retry, own bool) {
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
func backupTypes() []repo.Type { return []repo.Type{repo.Full, repo.Differential, repo.Incremental} }
