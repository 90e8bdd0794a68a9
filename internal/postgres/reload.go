package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/postgres/conf"
	"github.com/pgha/pgha/internal/postgres/fsutil"
)

// Reload has the running server read its files again. It returns once the signal is sent.
type Reload func(context.Context) error

func (s *Server) mainFile() string {
	return filepath.Join(s.opt.ConfigDir, s.opt.ConfigBaseName+".conf")
}

// patchConfig changes single settings in pgha's postgresql.conf and nothing else: what is done in a
// hurry must not depend on the rest of the configuration. The caller holds the files. It returns the
// values that were there; a setting that was missing is not among them.
func (s *Server) patchConfig(change map[string]string) (was map[string]string, err error) {
	b, err := os.ReadFile(s.mainFile())
	if err != nil {
		return nil, err
	}
	text := string(b)
	if !strings.HasPrefix(text, "# "+generatedHeader()[0]) {
		return nil, errors.New(s.mainFile() + " is not pgha's: it is to be written as a whole first")
	}
	was = map[string]string{}
	var out []string
	for line := range strings.SplitSeq(strings.TrimSuffix(text, "\n"), "\n") {
		set := conf.ParseLine(line)
		if _, mine := change[set.Name]; mine {
			was[set.Name] = set.Value
		} else {
			out = append(out, line)
		}
	}
	for _, set := range conf.Sorted(change) {
		if v, ok := was[set.Name]; ok && v == set.Value {
			continue
		}
		return was, s.writePatched(out, change)
	}
	return was, nil
}

// writePatched puts the changed settings where the next rendering would put them: sorted by name,
// after the include, so that it finds nothing to change.
func (s *Server) writePatched(lines []string, change map[string]string) error {
	for _, set := range conf.Sorted(change) {
		q, err := conf.Quote(set.Value)
		if err != nil {
			return fmt.Errorf("setting %s: %w", set.Name, err)
		}
		line, at := set.Name+" = "+q, len(lines)
		for at > 0 {
			name, _, ok := strings.Cut(lines[at-1], " = ")
			if !ok || name < set.Name {
				break
			}
			at--
		}
		lines = append(lines[:at], append([]string{line}, lines[at:]...)...)
	}
	return s.Data.WriteFile(s.mainFile(), []byte(strings.Join(lines, "\n")+"\n"), s.Data.FileMode())
}

// fileSetting reads one setting from pgha's postgresql.conf.
func (s *Server) fileSetting(name string) (value string, given bool, err error) {
	b, err := fsutil.ReadSmall(s.mainFile(), fsutil.SmallFileMax)
	if err != nil {
		return "", false, err
	}
	k := &s.parsed
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.settings == nil || string(b) != k.text {
		set, err := conf.ParseFile(string(b))
		if err != nil {
			return "", false, fmt.Errorf("%s: %w", s.mainFile(), err)
		}
		k.text, k.settings = string(b), conf.SettingsMap(set)
	}
	value, given = k.settings[name]
	return value, given, nil
}

// parsedFile is a text that was parsed, and what came of it: the file is read at every look at the server,
// and hardly ever another.
type parsedFile struct {
	mu       sync.Mutex
	text     string
	settings map[string]string
}

// withKept runs fn with the kept connection, which Observe uses too. After an error that connection is given up.
func (s *Server) withKept(ctx context.Context, fn func(*pgx.Conn) error) error {
	o := &s.obs
	if err := o.take(ctx); err != nil {
		return err
	}
	defer o.give()
	if o.conn == nil {
		if err := s.observerConnect(ctx); err != nil {
			return err
		}
	}
	err := fn(o.conn)
	if err != nil {
		o.drop()
	}
	return err
}

// askKept scans the one row that answers a question over the kept connection.
func (s *Server) askKept(ctx context.Context, question string, into ...any) error {
	return s.withKept(ctx, func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, question, pgx.QueryExecModeSimpleProtocol).Scan(into...)
	})
}

// waitReloaded waits until the postmaster has read the files and signalled all its processes, after a reload was asked for.
//
// The kept session satisfies the query once it has read the files itself, because the postmaster told it to. That one may
// still be about to tell the others. But it takes up no connection before it has done all that it was signalled to do, and
// answers to one that came later show that: no password is needed for them, nor a free session.
func (s *Server) waitReloaded(ctx context.Context, query string) error {
	var at address
	for {
		ok := false
		err := s.withKept(ctx, func(conn *pgx.Conn) error {
			at = *s.obs.addr
			return conn.QueryRow(ctx, query, pgx.QueryExecModeSimpleProtocol).Scan(&ok)
		})
		if err == nil && ok {
			break
		}
		if err == nil {
			err = pause(ctx, time.Millisecond)
		}
		if err != nil {
			return fmt.Errorf("the session does not show the settings: %w", err)
		}
	}
	network, addr := at.network()
	if err := Ask(ctx, network, addr); err != nil {
		return fmt.Errorf("the postmaster takes up no connection: %w", err)
	}
	return nil
}

// Renewed names a certificate, key or list that changed after the server read it; empty: none did. Whoever renews them tells nobody,
// and the server would show the old one beyond its end.
func (s *Server) Renewed(ctx context.Context) (string, error) {
	var loaded time.Time
	var files []string
	err := s.askKept(ctx, `SELECT pg_catalog.pg_conf_load_time(), ARRAY(SELECT setting FROM pg_catalog.pg_settings WHERE setting <> ''
		AND name IN ('ssl_cert_file', 'ssl_key_file', 'ssl_ca_file', 'ssl_crl_file') AND pg_catalog.current_setting('ssl') = 'on')`, &loaded, &files)
	for _, file := range files {
		if !filepath.IsAbs(file) {
			file = s.Data.Path(file)
		}
		var st unix.Stat_t
		if unix.Stat(file, &st) != nil {
			continue
		}
		// Not its modification, which a copy keeps. One in the future was noted by a clock that has been set since.
		if changed := time.Unix(st.Ctim.Unix()); changed.After(loaded) && changed.Before(time.Now()) {
			return file, nil
		}
	}
	return "", err
}

// keepsLog is the line of pg_hba.conf by which a server gives its log to nobody over the network. A socket stays open: a person may
// want a backup of the only server that is left.
const keepsLog = "host replication all all reject # until this server's history is compared with the leader's, or it leads"

// KeepsLog says whether pg_hba.conf has this server give its log to nobody.
func (s *Server) KeepsLog() bool {
	text, err := os.ReadFile(s.hbaFile())
	return err == nil && strings.Contains(string(text), keepsLog+"\n")
}

// KeepLog has this server give its log to nobody from its next start or reload on, or to whoever may have it. It changes no
// pg_hba.conf but pgha's own, and says whether it changed that. WriteConfig leaves it as it is.
func (s *Server) KeepLog(keep bool) (changed bool, err error) {
	s.files.Lock()
	defer s.files.Unlock()
	b, err := os.ReadFile(s.hbaFile())
	text := string(b)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return false, nil
	case err != nil:
		return false, fmt.Errorf("restrict who receives WAL: %w", err)
	case !strings.HasPrefix(text, "# "+generatedHeader()[0]):
		return false, nil
	}
	text = strings.ReplaceAll(text, keepsLog+"\n", "")
	if keep {
		text = keepsLogFirst(text)
	}
	changed, err = s.Data.WriteIfChanged(s.hbaFile(), []byte(text), s.Data.FileMode())
	if err != nil {
		return changed, fmt.Errorf("restrict who receives WAL: %w", err)
	}
	return changed, nil
}

// keepsLogFirst puts the line below the header, before all others.
func keepsLogFirst(text string) string {
	head := ""
	for strings.HasPrefix(text, "# ") {
		line, rest, _ := strings.Cut(text, "\n")
		head, text = head+line+"\n", rest
	}
	return head + keepsLog + "\n" + text
}

// sessionAfterReload opens sessions until one satisfies the query, which shows that the postmaster
// has loaded the new settings and signalled all its processes before that session began.
func (s *Server) sessionAfterReload(ctx context.Context, query string) (*pgx.Conn, error) {
	for wait := 2 * time.Millisecond; ; wait = min(2*wait, 50*time.Millisecond) {
		conn, _, err := s.connectLocal(ctx, s.opt.Database, map[string]string{
			"synchronous_commit": "local", "statement_timeout": "2000", "lock_timeout": "1000",
		}, nil)
		if err != nil {
			return nil, err
		}
		var ok bool
		if err = conn.QueryRow(ctx, query, pgx.QueryExecModeSimpleProtocol).Scan(&ok); err == nil && ok {
			return conn, nil
		}
		closeConn(conn)
		if err == nil {
			err = pause(ctx, wait)
		}
		if err != nil {
			return nil, fmt.Errorf("a new session does not show the setting: %w", err)
		}
	}
}
