package postgres

import (
	"cmp"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/fsutil"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// Problem sorts failures by what may be done about them. Only ProblemData speaks against the data
// directory itself.
type Problem uint8

// Problems.
const (
	ProblemOther       Problem = iota
	ProblemData                // the directory: corrupt, history or WAL missing
	ProblemEnvironment         // port, disk, permission, setting, missing program
	ProblemPeer                // the other server: unreachable, busy, not ready
	ProblemRefused             // a login, a right or an option is missing: trying again does not mend that
)

// StartError is a server that exited right after its start, in its own words.
type StartError struct {
	Problem Problem
	Output  string
	Hint    string
}

func (e *StartError) Error() string {
	return proc.FormatFailure("the server exited while starting", fatalLines(e.Output), e.Hint)
}

// startRules are tried in order. A cause outside the directory is looked for first: nothing may be
// removed because a port was taken or a disk was full.
func startRules() []proc.Pattern[Problem] {
	return []proc.Pattern[Problem]{
		{
			Value:      ProblemEnvironment,
			Hint:       "no space left: free some or enlarge the volume",
			Substrings: []string{"no space left on device", "disk quota exceeded"},
		},
		{
			Value: ProblemEnvironment,
			Hint:  "another program uses the port: see postgresql.listen",
			Substrings: []string{
				"could not bind", "address already in use", "could not create any tcp/ip sockets",
				"could not create any unix-domain sockets",
			},
		},
		{
			Value: ProblemEnvironment,
			Hint:  "a setting is wrong: see postgresql.parameters, and what ALTER SYSTEM left in postgresql.auto.conf",
			Substrings: []string{
				"configuration file", "invalid value for parameter", "unrecognized configuration parameter",
				"could not access file", "insufficient shared memory", "could not load server certificate",
				"could not load pg_hba.conf", "could not map anonymous shared memory",
				"insufficient parameter settings",
			},
		},
		{
			Value:      ProblemEnvironment,
			Hint:       "the data is of another major version: postgresql.bin_dir names the programs, which must be of that one, or upgrade the data",
			Substrings: []string{"database files are incompatible with server"},
		},
		{
			Value:      ProblemEnvironment,
			Hint:       "the primary has a tablespace there: make the directory, for the user of PostgreSQL",
			Substrings: []string{"create this directory for the tablespace"},
		},
		{
			Value:      ProblemEnvironment,
			Hint:       "another server runs on this directory",
			Substrings: []string{"lock file \"postmaster.pid\" already exists", "pre-existing shared memory block"},
		},
		{
			Value: ProblemEnvironment,
			Hint:  "a file is not the server's to use",
			Substrings: []string{
				"permission denied", "has group or world access", "has wrong ownership", "has invalid permissions",
				"read-only file system",
			},
		},
		{
			Value: ProblemData,
			Hint:  "the data directory cannot be recovered from",
			Substrings: []string{
				"could not locate a valid checkpoint record", "could not locate required checkpoint record",
				"invalid checkpoint record", "requested timeline", "not a child of server's history",
				"incorrect checksum in control file", "wal ends before end of online backup",
				"invalid page in block", "hot standby is not possible because", "could not find redo location",
				"pg_control", "is not a valid data directory", "backup_label",
			},
		},
	}
}

// MakeTablespace makes the directory of a tablespace that the primary has and this server lacks, if that is why it ended, in its own words. It says
// whether the next start may go farther.
func (s *Server) MakeTablespace(words string) bool {
	m := regexp.MustCompile(`FATAL:  directory "(/[^"]+)" does not exist`).FindStringSubmatch(words)
	if m == nil {
		return false
	}
	if err := os.MkdirAll(m[1], 0o700); err != nil {
		s.log.Warn("cannot make the directory of a new tablespace", zap.Error(err))
		return false
	}
	s.log.Warn("made the directory of a new tablespace, as the primary has it", zap.String("path", m[1]))
	return true
}

// turnedAway is what a server says to sessions while it starts or ends. It is never the reason for that.
const turnedAway = "the database system is "

// fatalLines picks the lines that say why.
func fatalLines(out string) string {
	var picked []string
	said := "" // what the server found wrong with a setting stands before the verdict on the file
	for line := range strings.SplitSeq(out, "\n") {
		if _, text, ok := strings.Cut(line, "LOG:  "); ok {
			said = text
		}
		if said != "" && strings.Contains(line, "contains errors") {
			picked = append(picked, said)
		}
		if strings.Contains(line, turnedAway) {
			continue
		}
		for _, level := range []string{"FATAL:", "PANIC:", "ERROR:", "could not"} {
			if i := strings.Index(line, level); i >= 0 {
				picked = append(picked, strings.TrimSpace(line[i:]))
				break
			}
		}
	}
	if len(picked) == 0 {
		return proc.LastLines(out, 2)
	}
	return strings.Join(picked[max(0, len(picked)-2):], "; ")
}

// Classify sorts any error of this package.
func Classify(err error) Problem {
	if start, ok := errors.AsType[*StartError](err); ok {
		return start.Problem
	}
	var h *proc.ExitError
	if !errors.As(err, &h) {
		_, unreachable := errors.AsType[*pgconn.ConnectError](err)
		switch {
		case errors.Is(err, os.ErrPermission), errors.Is(err, datadir.ErrWrongState):
			return ProblemEnvironment
		case unreachable || pgconn.Timeout(err):
			return ProblemPeer
		}
		return ProblemOther
	}
	switch h.Kind {
	case proc.FailurePassword, proc.FailureNotAllowed, proc.FailureFilePermission:
		return ProblemRefused
	case proc.FailureUnreachable, proc.FailureNotReady, proc.FailureTooManyConnections, proc.FailureTooManySenders, proc.FailureSlot, proc.FailureOtherSystem:
		return ProblemPeer
	case proc.FailureDiskFull, proc.FailureNotEmpty, proc.FailureLocale:
		return ProblemEnvironment
	case proc.FailureWALRemoved, proc.FailureDamaged, proc.FailureNoHints:
		return ProblemData
	default:
		return ProblemOther
	}
}

// StartLog remembers where the server's logs ended before a start: what they say after that is about this
// start, and an older complaint must not be held against the data.
type StartLog struct {
	path string // its standard error
	data string
	ends map[string]int64
	dirs map[string]bool // whose files are all in ends
}

// currentLogfiles is where a server with logging_collector names the files that it writes to in place of
// its standard error.
const currentLogfiles = "current_logfiles"

// MarkLogs is to be called before a start. path is the file of the server's standard error.
func (s *Server) MarkLogs(path string) StartLog {
	l := StartLog{path: path, data: s.opt.DataDir, ends: map[string]int64{}, dirs: map[string]bool{}}
	l.note(path)
	for _, file := range append(l.collected(), s.Data.Path("log", "x")) { // log is log_directory's default
		dir := filepath.Dir(file)
		entries, err := os.ReadDir(dir)
		l.dirs[dir] = err == nil || os.IsNotExist(err)
		for _, e := range entries {
			l.note(filepath.Join(dir, e.Name()))
		}
	}
	return l
}

func (l StartLog) note(path string) {
	if st, err := os.Stat(path); err == nil {
		l.ends[path] = st.Size()
	}
}

// collected lists the files that the logging collector writes to.
func (l StartLog) collected() []string {
	b, err := fsutil.ReadSmall(filepath.Join(l.data, currentLogfiles), fsutil.SmallFileMax)
	if err != nil {
		return nil
	}
	var paths []string
	for line := range strings.Lines(string(b)) {
		if _, path, ok := strings.Cut(strings.TrimSpace(line), " "); ok {
			if !filepath.IsAbs(path) {
				path = filepath.Join(l.data, path)
			}
			paths = append(paths, path)
		}
	}
	return paths
}

// Failure reads why the server exited, from what it wrote since.
func (l StartLog) Failure() error {
	texts := []string{tailOf(l.path, l.ends[l.path])}
	for _, path := range l.collected() {
		if l.dirs[filepath.Dir(path)] {
			texts = append(texts, tailOf(path, l.ends[path]))
		}
	}
	return startFailure(strings.Join(texts, "\n"), "see "+l.path)
}

// WhyEnded reads why the server last ended, or ended all sessions, without being asked to; empty: it did not, or its log does not say. path is the
// file of its standard error. runs: it has begun anew since by itself.
func (s *Server) WhyEnded(path string, runs bool) string {
	files := StartLog{path: path, data: s.opt.DataDir}.collected()
	if len(files) == 0 {
		files = []string{path}
	}
	for _, f := range files {
		if why := lastEnd(tailOf(f, 0), runs); why != "" {
			return why
		}
	}
	return ""
}

// lastEnd finds the process that took the server with it, and the last words of that process.
func lastEnd(log string, runs bool) (why string) {
	end := regexp.MustCompile(`([a-z][a-z "]*) \(PID (\d+)\) (was terminated by.*|exited with.*)`)
	words := regexp.MustCompile(`(?:FATAL|PANIC)[:,].*`)
	var fatal []string
	served := true // a start that fails has its own words (Failure)
	for line := range strings.Lines(log) {
		line = strings.TrimSpace(line)
		switch m := end.FindStringSubmatch(line); {
		case strings.Contains(line, "starting PostgreSQL"):
			why, served = "", false
		case strings.Contains(line, "database system is ready to accept"):
			served = true
			if !runs {
				why = ""
			}
		case m != nil && strings.Contains(m[1], "worker") && strings.HasPrefix(m[3], "exited"): // as at each shutdown
		case m != nil && served && (why == "" || runs):
			why = m[1] + " " + m[3]
			for _, said := range slices.Backward(fatal) {
				if strings.Contains(said, "["+m[2]+"]") || strings.Contains(said, ","+m[2]+",") { // as most prefixes of lines have it
					why = words.FindString(said) + "; " + why
					break
				}
			}
		case words.MatchString(line):
			fatal = append(fatal, line)
		}
	}
	return why
}

// startFailure reads what a server said before it exited.
func startFailure(out, hint string) error {
	r := proc.Match(startRules(), out)
	return &StartError{Problem: r.Value, Output: out, Hint: cmp.Or(r.Hint, hint)}
}

// tailOf is the end of what a file holds from a position on.
func tailOf(path string, from int64) string {
	f, err := os.Open(path)
	if err != nil {
		return ""
	}
	defer func() { _ = f.Close() }()
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return ""
	}
	if size < from { // it was begun anew
		from = 0
	}
	b, _ := io.ReadAll(io.NewSectionReader(f, max(from, size-proc.OutputTail), proc.OutputTail)) // what can be read is told
	return string(b)
}
