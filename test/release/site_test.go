//go:build integration && upgrades

package release

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/test/cluster"
)

const stepTimeout = 2 * time.Minute

// site is a rack whose machines are set up with init, and run the shipped units.
type site struct {
	*testing.T
	*cluster.Rack
	postgresBin string
	backups     string // a directory that all machines share
	password    string // of the role app
}

func newSite(t *testing.T, names ...string) *site {
	t.Helper()
	s := &site{T: t}
	programs, err := cluster.Options{}.WithDefaults()
	s.must(err)
	s.postgresBin = programs.PostgresBin
	s.backups, err = os.MkdirTemp("/tmp", "pgha-backups-") // each machine has its own /dev/shm
	s.must(err)
	t.Cleanup(func() { s.must(os.RemoveAll(s.backups)) })
	s.Rack, err = cluster.NewRack(context.WithoutCancel(t.Context()), names...)
	s.must(err)
	t.Cleanup(func() {
		if s.must(s.Close()); t.Failed() {
			t.Log("the logs are in", s.Dir)
			return
		}
		s.must(os.RemoveAll(s.Dir))
	})
	for _, m := range s.Machines {
		s.must(m.Foreground(t.Context()))
	}
	s.run(s.Machines[0], "chown", "postgres:", s.backups)
	return s
}

func (s *site) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *site) run(m *cluster.Machine, args ...string) string {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), stepTimeout)
	defer cancel()
	out, err := m.Run(ctx, args...)
	s.must(err)
	return string(out)
}

// await repeats check until it succeeds.
func (s *site) await(what string, check func(context.Context) error) {
	s.Helper()
	for deadline := time.Now().Add(stepTimeout); ; {
		ctx, cancel := context.WithTimeout(s.Context(), 20*time.Second)
		err := check(ctx)
		cancel()
		if err == nil {
			s.Log(time.Now().Format(time.TimeOnly), what)
			return
		}
		if time.Now().After(deadline) || !wait.Sleep(s.Context(), 500*time.Millisecond) {
			s.Fatalf("timed out waiting for %s: %v", what, err)
		}
	}
}

// awaitOutput waits until the output of a command matches pattern.
func (s *site) awaitOutput(m *cluster.Machine, pattern string, args ...string) {
	s.Helper()
	s.await(pattern+" from "+strings.Join(args, " "), func(ctx context.Context) error {
		out, err := m.Run(ctx, args...)
		if err == nil && !regexp.MustCompile(pattern).Match(out) {
			err = errors.New(string(out))
		}
		return err
	})
}

// install replaces the programs of a machine with those in dir, as a package does.
func (s *site) install(m *cluster.Machine, dir string) {
	s.Helper()
	for _, name := range []string{"pgha-agent", "pgha-fencer", "pghactl", "pgha.so"} {
		path := filepath.Join(dir, name)
		if _, err := os.Stat(path); err == nil || name != "pgha.so" { // the first releases have no module
			s.run(m, "install", path, cluster.MachineBin)
		}
	}
}

// initResult is the output of init.
type initResult struct {
	Token, Password string
	Units           []string
}

func (s *site) initialize(m *cluster.Machine, args ...string) (r initResult) {
	s.Helper()
	common := []string{"pgha-agent", "init", "--no-start", "--output", "json", "--name", m.Name, "--bin-dir", s.postgresBin}
	s.must(json.Unmarshal([]byte(s.run(m, append(common, args...)...)), &r))
	return r
}

func (s *site) start(m *cluster.Machine, units ...string) {
	s.Helper()
	root, err := cluster.RepoRoot()
	s.must(err)
	for _, name := range units {
		text, err := os.ReadFile(filepath.Join(root, "deploy", "systemd", name+".service"))
		s.must(err)
		// A machine has no socket units, so the agent runs the backups.
		s.must(m.StartUnit(name, strings.ReplaceAll(string(text), "Environment=PGHA_BACKUP_WORKER=", "#")))
	}
}

func (s *site) restart(m *cluster.Machine, units ...string) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), stepTimeout)
	defer cancel()
	for _, name := range units {
		s.must(m.StopUnit(ctx, name))
	}
	s.start(m, units...)
}

func (s *site) read(m *cluster.Machine, path string) string {
	s.Helper()
	text, err := os.ReadFile(m.Path(path))
	s.must(err)
	return string(text)
}

// write creates a file that all users can read. An existing file keeps its permissions.
func (s *site) write(m *cluster.Machine, path, text string) {
	s.Helper()
	s.must(os.WriteFile(m.Path(path), []byte(text), 0o644))
}

func (s *site) dial(ctx context.Context, _, address string) (net.Conn, error) {
	return s.Dial(ctx, &net.Dialer{}, address)
}

// get returns the response of a machine's REST API.
func (s *site) get(ctx context.Context, m *cluster.Machine, path string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+m.Address+":8008"+path, nil)
	if err != nil {
		return nil, err
	}
	response, err := (&http.Transport{DialContext: s.dial, DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return io.ReadAll(response.Body)
}

// awaitWhole waits until each member reports that leader leads, and that all the others are in the quorum.
func (s *site) awaitWhole(leader *cluster.Machine, members ...*cluster.Machine) {
	s.Helper()
	var want []string
	for _, m := range members {
		want = append(want, m.Name+map[bool]string{true: " leader running", false: " quorum_standby streaming"}[m == leader])
	}
	slices.Sort(want)
	s.await(strings.Join(want, ", "), func(ctx context.Context) error {
		for _, m := range members {
			var view struct {
				Members []struct{ Name, Role, State string }
			}
			body, err := s.get(ctx, m, "/cluster")
			if err = errors.Join(err, json.Unmarshal(body, &view)); err != nil {
				return fmt.Errorf("%s: %w", m.Name, err)
			}
			var got []string
			for _, v := range view.Members {
				got = append(got, v.Name+" "+v.Role+" "+v.State)
			}
			if slices.Sort(got); !slices.Equal(got, want) {
				return fmt.Errorf("%s reports %q", m.Name, got)
			}
		}
		return nil
	})
}

// connect opens a session of the role app through a port of the first machine that accepts it.
func (s *site) connect(ctx context.Context, port int, machines ...*cluster.Machine) (*pgx.Conn, error) {
	config, err := pgx.ParseConfig(fmt.Sprintf("host=%s port=%d user=app dbname=app password=%s sslmode=require "+
		"connect_timeout=3 default_query_exec_mode=exec", addresses(machines), port, s.password))
	if err != nil {
		return nil, err
	}
	config.DialFunc = s.dial
	return pgx.ConnectConfig(ctx, config)
}

func addresses(machines []*cluster.Machine) string {
	var list []string
	for _, m := range machines {
		list = append(list, m.Address)
	}
	return strings.Join(list, ",")
}

// exec waits until a statement succeeds.
func (s *site) exec(m *cluster.Machine, port int, statement string) {
	s.Helper()
	s.await(fmt.Sprintf("%q on %s:%d", statement, m.Name, port), func(ctx context.Context) error {
		conn, err := s.connect(ctx, port, m)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		_, err = conn.Exec(ctx, statement)
		return err
	})
}

// writer inserts rows through the proxies, and records those that were acknowledged.
type writer struct {
	stop  func()
	mu    sync.Mutex
	acked []int64
}

func (s *site) startWriter(machines ...*cluster.Machine) *writer {
	s.Helper()
	s.exec(machines[0], 5000, "CREATE TABLE IF NOT EXISTS written (id bigint PRIMARY KEY)")
	ctx, cancel := context.WithCancel(s.Context())
	var running sync.WaitGroup
	w := &writer{stop: func() { cancel(); running.Wait() }}
	s.Cleanup(w.stop)
	running.Go(func() {
		for id := int64(0); wait.Sleep(ctx, 100*time.Millisecond); {
			conn, err := s.connect(ctx, 5000, machines...)
			for ; err == nil && wait.Sleep(ctx, 20*time.Millisecond); id++ {
				attempt, done := context.WithTimeout(ctx, 5*time.Second)
				if _, err = conn.Exec(attempt, "INSERT INTO written VALUES ($1)", id); err == nil {
					w.mu.Lock()
					w.acked = append(w.acked, id)
					w.mu.Unlock()
				}
				done()
			}
			if conn != nil {
				conn.Close(ctx)
			}
		}
	})
	return w
}

func (w *writer) rows() []int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.acked)
}

// awaitWrites waits for n further commits, which take at least 20 ms each.
func (s *site) awaitWrites(w *writer, n int) {
	s.Helper()
	want := len(w.rows()) + n
	s.await("commits", func(context.Context) error {
		if got := len(w.rows()); got < want {
			return fmt.Errorf("%d of %d rows", got, want)
		}
		return nil
	})
}

// countRows returns how many of the rows a machine's proxy finds.
func (s *site) countRows(m *cluster.Machine, rows []int64) (n int) {
	s.Helper()
	s.await("the rows on "+m.Name, func(ctx context.Context) error {
		conn, err := s.connect(ctx, 5000, m)
		if err != nil {
			return err
		}
		defer conn.Close(ctx)
		return conn.QueryRow(ctx, "SELECT count(*) FROM written WHERE id = ANY ($1)", rows).Scan(&n)
	})
	return n
}
