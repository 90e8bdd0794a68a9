package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// SyncNamesSetting is the parameter that lists the synchronous standbys.
const SyncNamesSetting = "synchronous_standby_names"

// ErrForeignSync means that synchronous_standby_names has a value that pgha never writes.
var ErrForeignSync = errors.New("synchronous_standby_names has a form that pgha does not manage")

// SyncText renders a setting (rows H-133, H-147). It rejects "*" and duplicate names, which would let an unknown
// standby acknowledge commits, and a count higher than the number of names.
func SyncText(set pgstate.SyncSetting) (string, error) {
	if set.Wait == 0 && len(set.Names) == 0 {
		return "", nil
	}
	if set.Wait < 1 || set.Wait > len(set.Names) {
		return "", fmt.Errorf("%w: cannot wait for %d of %d standbys", ErrForeignSync, set.Wait, len(set.Names))
	}
	set.Names = applicationNames(set.Names)
	seen := map[string]bool{}
	for _, n := range set.Names {
		// PostgreSQL compares names case-insensitively.
		if low := strings.ToLower(n); n == "*" || n == "" || seen[low] {
			return "", fmt.Errorf("%w: invalid or duplicate name %q", ErrForeignSync, n)
		}
		seen[strings.ToLower(n)] = true
	}
	return conf.RenderSyncNames(set)
}

// ParseSyncText is the inverse of SyncText, except that it returns application names (see MemberNames). It returns
// ErrForeignSync for a value that SyncText would not produce.
func ParseSyncText(text string) (pgstate.SyncSetting, error) {
	set, err := conf.ParseSyncNames(text)
	if err != nil {
		return pgstate.SyncSetting{}, fmt.Errorf("%w: %w", ErrForeignSync, err)
	}
	for i, n := range set.Names {
		set.Names[i] = memberNamed(n)
	}
	slices.Sort(set.Names)
	_, err = SyncText(set)
	return set, err
}

// SyncResult is the result of SetSync.
type SyncResult struct {
	Setting pgstate.SyncSetting
	Text    string // as written for the server
	// Standby is true if the server is in recovery, where no commit waits and no proof is possible. Loaded is then true
	// if its checkpointer, which enables the waiting, was free to load the setting.
	Standby, Loaded bool
	// Applied is true if the setting is proven to be in effect. Barrier is then an LSN after all commits that did not
	// wait under this setting.
	Applied bool
	Barrier pgstate.LSN
	// Why explains why the setting is not applied.
	Why string
}

// syncState records the last proof and the server incarnation for which it holds.
type syncState struct {
	mu          sync.Mutex
	text        string
	barrier     pgstate.LSN
	incarnation Incarnation
	loaded      time.Time // when the server loaded the configuration
	proven      bool
	// shown is the incarnation in which LoadSync has seen text after a reload.
	shown Incarnation
	// possiblyActive lists the standbys in earlier settings that have not been proven to be replaced.
	possiblyActive []string
	// unproven lists the standbys that may be ahead of this primary and do not count until they are seen to follow it.
	// It is nil if unknown.
	unproven []string
	// unique holds the unique names of members whose plain name an unknown standby also uses. It is nil if unknown.
	unique map[string]string
}

// Incarnation changes whenever the server's shared memory is initialized: at startup, and after a backend crash, which
// does not change the start time.
type Incarnation struct {
	Start        time.Time
	Checkpointer int // PID; zero if unknown
}

// SyncStandbys changes synchronous_standby_names and proves that a change is in effect.
type SyncStandbys struct {
	*instance
	conns  *connector
	config *ConfigFiles
	status *Status

	state syncState
}

// SetSync writes synchronous_standby_names, reloads the server and proves that commits and WAL senders obey the value
// (docs/development/proofs.md, hazard 13). It polls for two seconds, or up to five if logins are slow; only ctx limits the
// total time. If the proof is incomplete, Applied is false and Why names the missing part; call SetSync again. For an
// unchanged setting it only repeats the proof. On a standby it only writes and loads the setting.
//
// SetSync weakens the setting as readily as it strengthens it. The caller must publish any required state first.
func (s *SyncStandbys) SetSync(ctx context.Context, want pgstate.SyncSetting, reload Reload) (SyncResult, error) {
	text, named, err := s.writeSync(want)
	if err != nil {
		return SyncResult{}, fmt.Errorf("could not set synchronous_standby_names: %w", err)
	}
	if err := reload(ctx); err != nil {
		return SyncResult{}, fmt.Errorf("could not set synchronous_standby_names: reload failed: %w", err)
	}
	p := syncProof{sync: s, named: named, out: SyncResult{Setting: want, Text: text}}
	if err := p.run(ctx); err != nil {
		return p.out, fmt.Errorf("could not set synchronous_standby_names: %w", err)
	}
	s.state.mu.Lock()
	defer s.state.mu.Unlock()
	if p.out.Applied && s.state.text == text {
		s.state.proven = true
		s.state.barrier = p.out.Barrier
		s.state.incarnation = p.incarnation
		s.state.loaded = p.loaded
		s.state.possiblyActive = applicationNames(want.Names)
		s.log.Info("synchronous_standby_names is in effect", zap.String("setting", text),
			zap.Stringer("barrier", p.out.Barrier))
	}
	return p.out, nil
}

// loadTimeout limits LoadSync.
const loadTimeout = 500 * time.Millisecond

// LoadSync is a faster SetSync for a standby whose checkpointer is already known to have loaded a non-empty setting, so
// that commits will wait after promotion. It returns once the persistent session shows the new value. That session
// reloads only after the postmaster has, and the promotion is a later signal to the same postmaster. LoadSync opens no
// new session, which on a busy server would take longer than all the other steps.
//
// The reload is skipped if an earlier call has loaded the same value into this incarnation.
func (s *SyncStandbys) LoadSync(ctx context.Context, want pgstate.SyncSetting, reload Reload) (Incarnation, error) {
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	text, _, err := s.writeSync(want)
	if before := s.state.shownBy(text); err == nil && before.Checkpointer != 0 {
		if o, err := s.status.Observe(ctx); err == nil && o.SyncNames == text && o.Incarnation() == before {
			return before, nil
		}
	}
	if err == nil {
		err = reload(ctx)
	}
	for err == nil {
		var o Observation
		o, err = s.status.Observe(ctx)
		if err == nil && o.SyncNames == text {
			s.state.setShown(text, o.Incarnation())
			return o.Incarnation(), nil
		}
		if err == nil {
			err = wait.For(ctx, time.Millisecond)
		}
	}
	return Incarnation{}, fmt.Errorf("could not load synchronous_standby_names: %w", err)
}

// shownBy returns the incarnation that has loaded text since it was written, or the zero value.
func (k *syncState) shownBy(text string) Incarnation {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.text != text {
		return Incarnation{}
	}
	return k.shown
}

func (k *syncState) setShown(text string, by Incarnation) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.text == text {
		k.shown = by
	}
}

// writeSync updates the file and invalidates the proof. It returns the text and every name that a WAL sender may still
// obey: those in the new value, in the file's old value, and in all values that were never proven.
func (s *SyncStandbys) writeSync(want pgstate.SyncSetting) (text string, named []string, err error) {
	s.config.files.Lock()
	defer s.config.files.Unlock()
	s.state.mu.Lock()
	defer s.state.mu.Unlock()
	old, _, err := s.config.fileSetting(SyncNamesSetting)
	if err != nil {
		return "", nil, err
	}
	if text, err = settingText(want, s.state.unprovenNames(old), s.state.uniqueNames(old)); err != nil {
		return "", nil, err
	}
	was, err := s.config.patchConfig(map[string]string{SyncNamesSetting: text})
	if err != nil {
		return "", nil, err
	}
	if was[SyncNamesSetting] != text || s.state.text != text {
		s.state.shown = Incarnation{}
	}
	s.state.proven, s.state.text = false, text
	for _, t := range []string{text, was[SyncNamesSetting]} {
		if names, err := conf.ParseSyncNames(t); err == nil {
			s.state.possiblyActive = append(s.state.possiblyActive, names.Names...)
		}
	}
	slices.Sort(s.state.possiblyActive)
	s.state.possiblyActive = slices.Compact(s.state.possiblyActive)
	return text, slices.Clone(s.state.possiblyActive), nil
}

// SyncNow returns the state of synchronous replication for an observation of the local server. The setting is the one
// in the generated file, and it is Foreign if the server uses a different one.
func (s *SyncStandbys) SyncNow(o Observation) (pgstate.LocalSync, error) {
	s.state.mu.Lock()
	defer s.state.mu.Unlock()
	text, _, err := s.config.fileSetting(SyncNamesSetting)
	if err != nil {
		return pgstate.LocalSync{}, fmt.Errorf("could not read synchronous_standby_names: %w", err)
	}
	s.state.clearProven(o, text)
	out := pgstate.LocalSync{Known: true}
	set, err := ParseSyncText(text)
	if err != nil {
		out.Foreign = true
		return out, nil // reported as Foreign, not as an error
	}
	out.Setting = set
	known := s.state.proven && s.state.text == text
	out.Foreign = !sameSync(text, o.SyncNames)
	// The persistent session may not yet have loaded the configuration that a newer session has shown. The load times
	// matter only if the values differ, because each process records its own.
	if known && out.Foreign && o.ConfLoadTime.Before(s.state.loaded) {
		out.Known, out.Foreign = false, false
		return out, nil
	}
	wanted, err := settingText(set, s.state.unprovenNames(text), s.state.uniqueNames(text))
	if known && !out.Foreign && o.Role == pgstate.RolePrimary && s.state.incarnation == o.Incarnation() &&
		err == nil &&
		wanted == text {
		out.Applied, out.Barrier = true, s.state.barrier
	}
	return out, nil
}

// Incarnation returns the incarnation of the observed server.
func (o Observation) Incarnation() Incarnation {
	return Incarnation{o.StartTime.UTC(), o.CheckpointerPID}
}

// sameSync reports whether two values are equivalent.
func sameSync(a, b string) bool {
	x, err1 := ParseSyncText(a)
	y, err2 := ParseSyncText(b)
	if err1 != nil || err2 != nil {
		return a == b
	}
	return x.Any == y.Any && x.Wait == y.Wait && slices.Equal(x.Names, y.Names)
}

// keepSync carries synchronous_standby_names over from the generated file.
func (w *configWriter) keepSync() error {
	if !w.spec.KeepSync {
		return nil
	}
	v, given, err := w.config.fileSetting(SyncNamesSetting)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a new data directory has no generated file yet
		return err
	}
	delete(w.settings, SyncNamesSetting)
	if given {
		w.settings[SyncNamesSetting] = v
	}
	return nil
}

// standbyWait measures how long the standbys have not confirmed WAL for which a commit waited. It does not follow
// sessions, because a wait can also end with its session.
type standbyWait struct {
	since     time.Time
	confirmed pgstate.LSN
}

func (w *standbyWait) observe(o Observation, waiting bool, now time.Time) time.Duration {
	if w.since.IsZero() && !waiting {
		return 0
	}
	confirmed, ok := confirmedBySet(o)
	behind := ok && confirmed < o.FlushLSN
	if behind && !w.since.IsZero() && confirmed <= w.confirmed { // it falls when a standby disconnects
		return now.Sub(w.since)
	}
	*w = standbyWait{}
	if behind && waiting {
		*w = standbyWait{since: now, confirmed: confirmed}
	}
	return 0
}

// confirmedBySet returns the LSN up to which the synchronous standbys have acknowledged. It returns false if commits do
// not wait, or if the WAL senders alone do not determine it, as with priority-based selection.
func confirmedBySet(o Observation) (pgstate.LSN, bool) {
	set, err := ParseSyncText(o.SyncNames)
	if err != nil || set.Wait == 0 || o.Role != pgstate.RolePrimary || !set.Any && set.Wait < len(set.Names) {
		return 0, false
	}
	flushed := make([]pgstate.LSN, len(set.Names))
	for i, name := range set.Names {
		for _, s := range o.Replication {
			if SameStandby(s.Member(), name) {
				flushed[i] = max(flushed[i], s.FlushLSN)
			}
		}
	}
	slices.Sort(flushed)
	return flushed[len(flushed)-set.Wait], true
}
