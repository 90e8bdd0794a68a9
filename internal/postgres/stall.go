package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/procfs"
	"github.com/pgha/pgha/internal/base/scaled"
	"github.com/pgha/pgha/internal/base/wait"
)

// commitPathText is an expression for a CommitPath. It takes no lock that is held during I/O. The wait events of COPY
// are left out, because it may read from a pipe. From version 19, a page lock has the type Buffer instead of LWLock.
// So does BufferCleanup, which may wait for a client's cursor.
const commitPathText = `(SELECT json_build_object(
   'flush', pg_current_wal_flush_lsn() - '0/0',
   'blocked', (array_agg(a.pid ORDER BY a.query_start)
     FILTER (WHERE a.backend_type = 'client backend' AND a.backend_xid IS NOT NULL
       AND a.wait_event_type <> 'IPC'))[1:8],
   'senders', CASE WHEN bool_or(a.wait_event = 'SyncRep') THEN (
     SELECT json_agg(json_build_object(
       'pid', w.pid, 'due', w.flush_lsn >= w.sent_lsn AND w.sent_lsn < pg_current_wal_flush_lsn()))
     FROM pg_stat_get_wal_senders() w WHERE w.sync_priority > 0 AND w.state = 'streaming') END,
   'io', bool_or(a.wait_event_type = 'IO'),
   'wal', bool_or(a.wait_event_type = 'IO' AND a.wait_event ~* '^wal.*(write|sync)'))
   FROM ` + busyProcesses + ` a
   WHERE (a.wait_event_type IN ('IO', 'LWLock', 'Buffer') OR a.wait_event = 'SyncRep')
     AND a.wait_event NOT LIKE 'Copy%' AND a.wait_event <> 'BufferCleanup' AND a.pid <> pg_backend_pid())`

// StallProbe collects the evidence on whether a primary makes progress. No method blocks: whatever
// may wait for the server or for a disk runs in the background.
type StallProbe struct {
	conns *connector

	mu sync.Mutex
	// running is set while a connection attempt is in progress.
	running bool
	session pgstate.SessionEvidence
	// testing is set while a test of the disks is in progress. tests counts those that have ended.
	testing       bool
	tests, passed int
	// committing is set while a test commit is in progress. role is that of the backend roleOf.
	committing bool
	role       string
	roleOf     int
	// data and wal are the devices of the data directory and of pg_wal, and addresses those of the postmaster foundFor.
	// They are found in advance, because a dead NFS server would block that.
	data, wal     uint64
	addresses     []address
	foundFor      int
	reads, writes string // the last counters of the device data
}

// NewStallProbe returns a StallProbe for s.
func NewStallProbe(s *Server) *StallProbe { return &StallProbe{conns: s.conns} }

// stallProbeTimeout limits one attempt. It is long, because a saturated server would never complete a short one.
const stallProbeTimeout = scaled.Minute

// fullQueueRetry is the delay after a Unix socket has refused a connection because its queue is full.
const fullQueueRetry = 500 * time.Millisecond

// Session returns the state of the attempts so far. If try is true, it first starts another unless one is in progress.
func (p *StallProbe) Session(ctx context.Context, try bool) pgstate.SessionEvidence {
	p.mu.Lock()
	defer p.mu.Unlock()
	if try && !p.running {
		p.running = true
		p.session.Pending = true
		go p.attempt(ctx)
	}
	if !try {
		p.session.Path = nil
		p.session.Accepted = p.session.Accepted && p.running
	}
	return p.session
}

func (p *StallProbe) attempt(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, stallProbeTimeout)
	defer cancel()
	path, _ := p.query(ctx) // the test session reports errors
	p.mu.Lock()
	defer p.mu.Unlock()
	p.running = false
	if ctx.Err() == nil {
		p.session = pgstate.SessionEvidence{
			Completed: p.session.Completed + 1, Path: cmp.Or(path, p.session.Path), Outdated: path == nil,
		}
	} else {
		p.session.Pending = false
	}
}

func (p *StallProbe) query(ctx context.Context) (*pgstate.CommitPath, error) {
	p.mu.Lock()
	addrs := p.addresses
	p.mu.Unlock()
	if len(addrs) == 0 {
		return nil, ErrNotRunning
	}
	network, addr := addrs[0].network()
	err := Ping(ctx, network, addr)
	for errors.Is(err, unix.EAGAIN) && wait.Sleep(ctx, fullQueueRetry) { // clients fill the queue of a hung postmaster
		err = Ping(ctx, network, addr)
	}
	// Until now, the result of an attempt that timed out has remained. A gap would restart the duration of the stall.
	p.mu.Lock()
	p.session.Accepted = err == nil
	p.mu.Unlock()
	if err != nil {
		return nil, err
	}
	conn, err := p.connect(ctx, addrs[0])
	if err != nil {
		return nil, err
	}
	defer closeConn(conn)
	var path *pgstate.CommitPath
	err = conn.QueryRow(ctx, "SELECT "+commitPathText, pgx.QueryExecModeSimpleProtocol).Scan(&path)
	return path, err
}

func (p *StallProbe) connect(ctx context.Context, addr address) (*pgx.Conn, error) {
	c := p.conns
	cfg, err := c.localConfig(addr, c.opt.Database, 2*stallProbeTimeout)
	if err != nil {
		return nil, err
	}
	maps.Copy(cfg.RuntimeParams, sessionSettings(c.major(), querySettings, superuserSettings))
	return c.openLocalSession(ctx, cfg)
}

// TestCommit flushes a commit in a new session unless one is in progress, and looks up the role of the blocked backend.
// The commit has no timeout, because each abandoned one would keep a connection slot.
func (p *StallProbe) TestCommit(ctx context.Context, blocked int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.committing || len(p.addresses) == 0 {
		return
	}
	p.committing = true
	addr := p.addresses[0]
	go func() {
		role, _ := p.commit(ctx, addr, blocked) // success shows in the flushed WAL position
		p.mu.Lock()
		defer p.mu.Unlock()
		p.committing = false
		p.role, p.roleOf = role, blocked
	}()
}

func (p *StallProbe) commit(ctx context.Context, addr address, blocked int) (role string, err error) {
	conn, err := p.connect(ctx, addr)
	if err != nil {
		return "", err
	}
	defer closeConn(conn)
	// The test does not take the lock for synchronous replication, so it would pass while clients cannot commit.
	var bypasses bool
	err = conn.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_stat_get_activity(NULL)
		WHERE wait_event_type = 'LWLock' AND wait_event = 'SyncRep')`).Scan(&bypasses)
	if err != nil || bypasses {
		return "", err
	}
	if _, err := conn.Exec(ctx, "SET synchronous_commit = local; "+canarySQL); err != nil {
		return "", err
	}
	err = conn.QueryRow(ctx, "SELECT pg_get_userbyid(usesysid)::text FROM pg_stat_get_activity($1)",
		blocked).Scan(&role)
	return role, err
}

// DescribeBackend names a backend, with its role if TestCommit has found it.
func (p *StallProbe) DescribeBackend(pid int) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.roleOf != pid || p.role == "" {
		return fmt.Sprintf("process %d", pid)
	}
	return fmt.Sprintf("process %d of role %q", pid, p.role)
}

// Resume sends SIGCONT to a child of the postmaster.
func (p *StallProbe) Resume(postmaster, pid int) error {
	_, err := signalChild(postmaster, pid, unix.SIGCONT)
	return err
}

// Schedule returns how the kernel runs one of the server's processes.
func (p *StallProbe) Schedule(pid int) pgstate.Schedule { return procfs.ScheduleOf(pid) }

// Children returns the processes that the postmaster has started, usually the newest last.
func (p *StallProbe) Children(postmaster int) []int { return procfs.Children(postmaster) }

// Disks returns values that change when the devices of the data directory and of pg_wal complete a write. Reads prove
// nothing, because a frozen file system still serves them. If test is true, reads alone start a test write.
func (p *StallProbe) Disks(postmaster int, test bool) (data, wal string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.foundFor != postmaster {
		p.foundFor = postmaster
		go p.find()
	}
	reads, writes := procfs.DeviceRequests(p.data)
	if test && reads != p.reads && writes == p.writes {
		go p.TestDisks()
	}
	p.reads, p.writes = reads, writes
	_, wal = procfs.DeviceRequests(p.wal)
	return fmt.Sprint(writes, "/", p.tests), wal // a test that fails, as on a full disk, shows progress too
}

func (p *StallProbe) find() {
	var data, wal unix.Stat_t
	// device 0 has no counters
	_, _ = unix.Stat(p.conns.Data.Path(), &data), unix.Stat(p.conns.Data.Path("pg_wal"), &wal)
	addresses, _ := p.conns.localAddresses()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.data, p.wal = data.Dev, wal.Dev
	p.addresses = addresses
}

// TestDisks starts a test write in the background unless it is still running. It returns the number of those tests that
// have ended, and how many of them have passed.
func (p *StallProbe) TestDisks() (ended, passed int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.testing {
		p.testing = true
		go func() {
			err := p.testDisks()
			p.mu.Lock()
			defer p.mu.Unlock()
			p.testing, p.tests = false, p.tests+1
			if err == nil {
				p.passed++
			}
		}()
	}
	return p.tests, p.passed
}

// testDisks writes and flushes a file in the data directory and in pg_wal, and removes it. It blocks for as long as a
// disk does.
func (p *StallProbe) testDisks() error {
	for _, dir := range []string{p.conns.Data.Path(), p.conns.Data.Path("pg_wal")} {
		// Base backups and pg_rewind skip files with this prefix.
		f, err := os.CreateTemp(dir, "pgsql_tmp.pgha")
		if err != nil {
			return fmt.Errorf("could not test the disk: %w", err)
		}
		removed := os.Remove(f.Name())
		_, err = f.WriteString("\n")
		if err = errors.Join(err, f.Sync(), f.Close(), removed); err != nil {
			return fmt.Errorf("could not test the disk: %w", err)
		}
	}
	return nil
}
