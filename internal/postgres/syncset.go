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

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/postgres/conf"
)

// SyncNamesSetting names the standbys that commits wait for.
const SyncNamesSetting = "synchronous_standby_names"

// ErrForeignSync says that synchronous_standby_names holds what pgha never writes.
var ErrForeignSync = errors.New("not a synchronous setting of pgha's")

// SyncText renders a setting (rows H-133, H-147). It refuses "*" and doubled names, which would let
// a stranger acknowledge, and a wait for more standbys than are named.
func SyncText(set election.SyncSetting) (string, error) {
	if set.Wait == 0 && len(set.Names) == 0 {
		return "", nil
	}
	if set.Wait < 1 || set.Wait > len(set.Names) {
		return "", fmt.Errorf("%w: wait for %d of %d names", ErrForeignSync, set.Wait, len(set.Names))
	}
	seen := map[string]bool{}
	for _, n := range set.Names {
		// The server compares names without regard to case.
		if low := strings.ToLower(n); n == "*" || n == "" || seen[low] {
			return "", fmt.Errorf("%w: name %q", ErrForeignSync, n)
		}
		seen[strings.ToLower(n)] = true
	}
	return conf.RenderSyncNames(set)
}

// ParseSyncText reads the text back. ErrForeignSync marks what SyncText would not write.
func ParseSyncText(text string) (election.SyncSetting, error) {
	set, err := conf.ParseSyncNames(text)
	if err != nil {
		return election.SyncSetting{}, fmt.Errorf("%w: %w", ErrForeignSync, err)
	}
	for i, n := range set.Names {
		set.Names[i] = memberNamed(n)
	}
	slices.Sort(set.Names)
	_, err = SyncText(set)
	return set, err
}

// SyncResult is what SetSync came to.
type SyncResult struct {
	Setting election.SyncSetting
	Text    string // as the server has it
	// Standby: the server is in recovery, where nothing waits and so nothing can be proven. Loaded:
	// its checkpointer, which tells commits to wait, was free to take the setting over.
	Standby, Loaded bool
	// InForce is proven; Barrier is an end of the log after all that did not wait by this setting.
	InForce bool
	Barrier election.LSN
	// Why it is not in force; empty if it is.
	Why string
}

// syncKnown is what was last proven, and for which life of the server.
type syncKnown struct {
	mu      sync.Mutex
	text    string
	barrier election.LSN
	life    Life
	loaded  time.Time // when the server had loaded the files
	proven  bool
	// doubted are standbys named by settings that were never proven to be gone again.
	doubted []string
	// unproven names the standbys that may be ahead of this primary, and do not count until they are known to follow it; nil: not known.
	unproven []string
	// apart are the names of members that share their plain one with a stranger; nil: not known.
	apart map[string]string
}

// Life changes whenever the shared memory of a server is made anew: at a start, and when a
// crashed backend makes the postmaster begin again, which no start time shows.
type Life struct {
	Start        time.Time
	Checkpointer int // its process id; zero: not known
}

// SetSync writes synchronous_standby_names, has the server reload and proves that commits and
// walsenders go by it (docs/safety.md, hole 13). It takes at most two seconds; if the proof is not
// there by then InForce is false and Why says what is missing: call it again. The same setting is
// only proven again. On a standby it writes and loads.
//
// It loosens as readily as it tightens: what must be published before is the caller's to know.
func (s *Server) SetSync(ctx context.Context, want election.SyncSetting, reload Reload) (SyncResult, error) {
	text, named, err := s.writeSync(want)
	if err != nil {
		return SyncResult{}, fmt.Errorf("set synchronous standbys: %w", err)
	}
	if err := reload(ctx); err != nil {
		return SyncResult{}, fmt.Errorf("set synchronous standbys: reload: %w", err)
	}
	p := syncProof{s: s, named: named, out: SyncResult{Setting: want, Text: text}}
	if err := p.run(ctx); err != nil {
		return p.out, fmt.Errorf("set synchronous standbys: %w", err)
	}
	s.sync.mu.Lock()
	defer s.sync.mu.Unlock()
	if p.out.InForce && s.sync.text == text {
		s.sync.proven, s.sync.barrier, s.sync.life, s.sync.loaded = true, p.out.Barrier, p.life, p.loaded
		s.sync.doubted = slices.Clone(want.Names)
		s.log.Info("synchronous standbys are in force", zap.String("setting", text), zap.Stringer("barrier", p.out.Barrier))
	}
	return p.out, nil
}

// loadTime bounds LoadSync.
const loadTime = 500 * time.Millisecond

// LoadSync is SetSync for a standby of which it is known that its commits, once it is promoted, will wait for somebody: its
// checkpointer has nothing left to take over. It is done when the kept session shows the setting. That session reads the files
// when the postmaster, which has read them by then, tells it to; and a promotion is asked for by a later signal to the same
// postmaster. No session is opened, for which a busy server takes longer than for all the rest.
func (s *Server) LoadSync(ctx context.Context, want election.SyncSetting, reload Reload) (Life, error) {
	ctx, cancel := context.WithTimeout(ctx, loadTime)
	defer cancel()
	text, _, err := s.writeSync(want)
	if err == nil {
		err = reload(ctx)
	}
	for err == nil {
		var o Observation
		if o, err = s.Observe(ctx); err == nil && o.SyncNames == text {
			return o.Life(), nil
		}
		if err == nil {
			err = pause(ctx, time.Millisecond)
		}
	}
	return Life{}, fmt.Errorf("load synchronous standbys: %w", err)
}

// writeSync changes the file and forgets the proof. It returns the text and every name that a walsender may
// still go by: those of the new value, of the file's old one, and of all that were never proven.
func (s *Server) writeSync(want election.SyncSetting) (text string, named []string, err error) {
	s.files.Lock()
	defer s.files.Unlock()
	s.sync.mu.Lock()
	defer s.sync.mu.Unlock()
	old, _, err := s.fileSetting(SyncNamesSetting)
	if err != nil {
		return "", nil, err
	}
	if text, err = settingText(want, s.sync.inDoubt(old), s.sync.apartNow(old)); err != nil {
		return "", nil, err
	}
	was, err := s.patchConfig(map[string]string{SyncNamesSetting: text})
	if err != nil {
		return "", nil, err
	}
	s.sync.proven, s.sync.text = false, text
	for _, t := range []string{text, was[SyncNamesSetting]} {
		if names, err := conf.ParseSyncNames(t); err == nil {
			s.sync.doubted = append(s.sync.doubted, names.Names...)
		}
	}
	slices.Sort(s.sync.doubted)
	s.sync.doubted = slices.Compact(s.sync.doubted)
	return text, slices.Clone(s.sync.doubted), nil
}

// SyncNow gives the state of synchronous replication for an observation of the own server. The
// setting is what pgha's file holds; it is foreign if the server goes by something else.
func (s *Server) SyncNow(o Observation) (election.LocalSync, error) {
	s.sync.mu.Lock()
	defer s.sync.mu.Unlock()
	text, _, err := s.fileSetting(SyncNamesSetting)
	if err != nil {
		return election.LocalSync{}, fmt.Errorf("synchronous standbys: %w", err)
	}
	s.sync.believe(o, text)
	out := election.LocalSync{Known: true}
	set, err := ParseSyncText(text)
	if err != nil {
		out.Foreign = true
		return out, nil // that is the finding
	}
	out.Setting = set
	known := s.sync.proven && s.sync.text == text
	out.Foreign = !sameSync(text, o.SyncNames)
	// The kept session may not have read the files yet that a new one has already shown. The times
	// alone say nothing where it has: each process notes its own.
	if known && out.Foreign && o.ConfLoadTime.Before(s.sync.loaded) {
		out.Known, out.Foreign = false, false
		return out, nil
	}
	wanted, err := settingText(set, s.sync.inDoubt(text), s.sync.apartNow(text))
	if known && !out.Foreign && o.Role == election.RolePrimary && s.sync.life == o.Life() && err == nil && wanted == text {
		out.InForce, out.Barrier = true, s.sync.barrier
	}
	return out, nil
}

// Life is the life in which the server was observed.
func (o Observation) Life() Life { return Life{o.StartTime.UTC(), o.CheckpointerPID} }

// sameSync compares two texts by what they mean.
func sameSync(a, b string) bool {
	x, err1 := ParseSyncText(a)
	y, err2 := ParseSyncText(b)
	if err1 != nil || err2 != nil {
		return a == b
	}
	return x.Any == y.Any && x.Wait == y.Wait && slices.Equal(x.Names, y.Names)
}

// keepSync takes synchronous_standby_names from pgha's file as it is.
func (w *configWriter) keepSync() error {
	if !w.spec.KeepSync {
		return nil
	}
	v, given, err := w.s.fileSetting(SyncNamesSetting)
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // a fresh directory has no file of ours
		return err
	}
	delete(w.settings, SyncNamesSetting)
	if given {
		w.settings[SyncNamesSetting] = v
	}
	return nil
}

// observedWait is a session whose commit waits for its standbys.
type observedWait struct {
	PID     int       `json:"pid"`
	Backend time.Time `json:"backend"` // its start: a process id comes again
	Query   time.Time `json:"query"`   // start of the statement that waits
}

// waitWatch finds commits whose wait was cancelled: PostgreSQL then acknowledges them, with a
// warning that few clients read, although no standby has them.
//
// It sees sessions, not positions, so it counts only what cannot be anything else: a wait that was
// there in two looks and is over in the next, while the set had confirmed nothing in all three. What
// happens between two looks is not seen; the count is a lower bound.
type waitWatch struct {
	life      Life
	setting   string
	confirmed election.LSN
	looks     map[observedWait]int
}

// look takes the waits of one observation and returns those that ended without a confirmation.
func (w *waitWatch) look(o Observation, waits []observedWait) (ended []observedWait) {
	confirmed, ok := confirmedBySet(o)
	if !ok {
		*w = waitWatch{}
		return nil
	}
	same := w.looks != nil && w.life == o.Life() && w.setting == o.SyncNames && w.confirmed == confirmed
	looks := make(map[observedWait]int, len(waits))
	for _, x := range waits {
		looks[x] = 1
		if same {
			looks[x] += w.looks[x]
		}
	}
	if same {
		for x, n := range w.looks {
			if n > 1 && looks[x] == 0 {
				ended = append(ended, x)
			}
		}
	}
	*w = waitWatch{life: o.Life(), setting: o.SyncNames, confirmed: confirmed, looks: looks}
	return ended
}

// confirmedBySet is the position up to which the set has acknowledged; false where nothing waits, and
// where it cannot be told from the senders alone (the first of several by priority).
func confirmedBySet(o Observation) (election.LSN, bool) {
	set, err := ParseSyncText(o.SyncNames)
	if err != nil || set.Wait == 0 || o.Role != election.RolePrimary || !set.Any && set.Wait < len(set.Names) {
		return 0, false
	}
	flushed := make([]election.LSN, len(set.Names))
	for i, name := range set.Names {
		for _, s := range o.Replication {
			if strings.EqualFold(s.Member(), name) {
				flushed[i] = max(flushed[i], s.FlushLSN)
			}
		}
	}
	slices.Sort(flushed)
	return flushed[len(flushed)-set.Wait], true
}

// cancelledWaits counts the commits that were acknowledged without their standbys since the last
// call. A session that is gone was terminated, which acknowledges nothing.
func (s *Server) cancelledWaits(ctx context.Context, o Observation, waits []observedWait) (int, error) {
	ended := s.obs.waits.look(o, waits)
	if len(ended) == 0 {
		return 0, nil
	}
	pids := make([]int32, len(ended))
	starts := make([]time.Time, len(ended))
	for i, x := range ended {
		pids[i], starts[i] = int32(x.PID), x.Backend
	}
	var n int
	err := s.obs.conn.QueryRow(ctx, `SELECT count(*) FROM pg_stat_activity a
		JOIN unnest($1::int4[], $2::timestamptz[]) AS w(pid, begun) ON a.pid = w.pid AND a.backend_start = w.begun`,
		pids, starts).Scan(&n)
	return n, err
}
