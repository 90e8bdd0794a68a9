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
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// FailureClass groups failures by their remedy. Only ClassData indicates that the data directory itself is unusable.
type FailureClass uint8

// Failure classes.
const (
	ClassOther       FailureClass = iota
	ClassData                     // corrupt data directory, or missing history or WAL
	ClassEnvironment              // port, disk, permission, setting, missing program
	ClassPeer                     // the remote server is unreachable, busy or not ready
	ClassRefused                  // missing login, privilege or option; a retry will not help
)

// StartError reports that the server exited during startup, with its log output.
type StartError struct {
	Class  FailureClass
	Output string
	Hint   string
	// InvalidPage is the message about a damaged page, and Timeline a timeline that the data cannot reach. Only
	// IsolatedFailure sets them.
	InvalidPage string
	Timeline    pgstate.Timeline
}

func (e *StartError) Error() string {
	return proc.FormatFailure("PostgreSQL exited during startup", fatalLines(e.Output), e.Hint)
}

// startPatterns returns the causes outside the data directory, in matching order. They take precedence, so that data is
// never removed because of a busy port or a full disk.
func startPatterns() []proc.Pattern[FailureClass] {
	return []proc.Pattern[FailureClass]{
		{
			Value:      ClassEnvironment,
			Hint:       "the disk is full: free up space or enlarge the volume",
			Substrings: []string{"no space left on device", "disk quota exceeded"},
		},
		{
			Value: ClassEnvironment,
			Hint:  "the port is in use or the address is unavailable: check postgresql.listen",
			Substrings: []string{
				"could not bind", "address already in use", "could not create any tcp/ip sockets",
				"could not create any unix-domain sockets",
			},
		},
		{
			Value: ClassEnvironment,
			Hint: "invalid configuration: check postgresql.parameters and the ALTER SYSTEM settings in " +
				"postgresql.auto.conf",
			Substrings: []string{
				"configuration file", "invalid value for parameter", "unrecognized configuration parameter",
				"could not access file", "insufficient shared memory", "could not load server certificate",
				"could not load pg_hba.conf", "could not map anonymous shared memory",
				"insufficient parameter settings",
			},
		},
		{
			Value: ClassEnvironment,
			Hint: "the data directory belongs to a different major version: point postgresql.bin_dir at that " +
				"version, or run pg_upgrade",
			Substrings: []string{"database files are incompatible with server"},
		},
		{
			// The class is ClassOther, so that PrepareIsolatedStart gets to create the directory.
			Hint:       "the primary has a tablespace at this path: create the directory, owned by the PostgreSQL user",
			Substrings: []string{"create this directory for the tablespace"},
		},
		{
			Value:      ClassEnvironment,
			Hint:       "another PostgreSQL server is using this data directory",
			Substrings: []string{"lock file \"postmaster.pid\" already exists", "pre-existing shared memory block"},
		},
		{
			Value:      ClassEnvironment,
			Hint:       "if no other server uses this port and socket directory, remove the lock file",
			Substrings: []string{".lock\" is empty", ".lock\" already exists", "bogus data in lock file"},
		},
		{
			Value: ClassEnvironment,
			Hint:  "check the owner and permissions of the file, and that its file system is writable",
			Substrings: []string{
				"permission denied", "has group or world access", "has wrong ownership", "has invalid permissions",
				"read-only file system",
			},
		},
		{
			// The agent does not do this itself: after pg_resetwal, a member with lost commits has the highest LSN.
			Hint: "pg_resetwal or wal_level=minimal prevents a start as a standby; only if no other member has the " +
				"data, stop the agent, remove standby.signal, run " +
				"\"postgres --single -D DATA_DIR postgres </dev/null\", and start the agent",
			Substrings: []string{"generated with wal_level=minimal", `generated with "wal_level=minimal"`},
		},
	}
}

// connectionRejected starts the messages that clients receive during startup and shutdown. They are never the cause of
// an exit.
const connectionRejected = "the database system is "

// fatalLines returns the log lines that explain a failure.
func fatalLines(out string) string {
	var picked []string
	logged := "" // the detail about a bad parameter precedes the "contains errors" line
	for line := range strings.SplitSeq(out, "\n") {
		line = plainLogLine(line)
		if _, text, ok := strings.Cut(line, "LOG:  "); ok {
			logged = text
		}
		if logged != "" && strings.Contains(line, "contains errors") {
			picked = append(picked, logged)
		}
		if strings.Contains(line, connectionRejected) {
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
	return safetext.Truncate(strings.Join(picked[max(0, len(picked)-2):], "; "), maxLogExcerpt)
}

// Classify returns the FailureClass of any error from this package.
func Classify(err error) FailureClass {
	if start, ok := errors.AsType[*StartError](err); ok {
		return start.Class
	}
	var h *proc.ExitError
	if !errors.As(err, &h) {
		_, unreachable := errors.AsType[*pgconn.ConnectError](err)
		switch {
		case errors.Is(err, os.ErrPermission), errors.Is(err, datadir.ErrWrongState),
			errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT), errors.Is(err, syscall.EROFS):
			return ClassEnvironment
		case unreachable || pgconn.Timeout(err):
			return ClassPeer
		}
		return ClassOther
	}
	switch h.Kind {
	case proc.FailurePassword, proc.FailureNotAllowed, proc.FailureFilePermission:
		return ClassRefused
	case proc.FailureUnreachable, proc.FailureNotReady, proc.FailureTooManyConnections, proc.FailureTooManySenders,
		proc.FailureSlot, proc.FailureOtherSystem, proc.FailureChecksum:
		return ClassPeer
	case proc.FailureDiskFull, proc.FailureReadOnly, proc.FailureNotEmpty, proc.FailureLocale:
		return ClassEnvironment
	case proc.FailureWALRemoved, proc.FailureDamaged, proc.FailureNoHints:
		return ClassData
	default:
		return ClassOther
	}
}

// StartLog records the sizes of the server's log files before a start, so that older errors are not attributed to this
// start or to the data.
type StartLog struct {
	path string // the server's stderr
	data string
	ends map[string]int64
	dirs map[string]bool // directories whose files are all recorded in ends
}

// currentLogfiles lists the files that the server writes to instead of stderr when logging_collector is on.
const currentLogfiles = "current_logfiles"

// MarkLogs returns a StartLog. Call it before starting the server. path is the server's stderr file.
func (p *Processes) MarkLogs(path string) StartLog {
	l := StartLog{path: path, data: p.opt.DataDir, ends: map[string]int64{}, dirs: map[string]bool{}}
	l.recordSize(path)
	for _, file := range append(l.collected(), p.Data.Path("log", "x")) { // "log" is the default log_directory
		dir := filepath.Dir(file)
		entries, err := os.ReadDir(dir)
		l.dirs[dir] = err == nil || os.IsNotExist(err)
		for _, e := range entries {
			l.recordSize(filepath.Join(dir, e.Name()))
		}
	}
	return l
}

func (l StartLog) recordSize(path string) {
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

// Failure returns a *StartError based on the output since MarkLogs. Its class is never ClassData; see IsolatedFailure.
func (l StartLog) Failure() *StartError { return startFailure(l.output(), "see "+l.path) }

func (l StartLog) output() string {
	texts := []string{tailOf(l.path, l.ends[l.path])}
	for _, path := range l.collected() {
		if l.dirs[filepath.Dir(path)] {
			texts = append(texts, tailOf(path, l.ends[path]))
		}
	}
	return strings.Join(texts, "\n")
}

// loggedBy reports whether a line is from the given process. It matches most log_line_prefix values, csvlog and jsonlog.
func loggedBy(line, pid string) bool {
	return strings.Contains(line, "["+pid+"]") || strings.Contains(line, ","+pid+",") ||
		strings.Contains(line, `"pid":`+pid+",")
}

// CrashReason returns the cause of the last unrequested exit or crash restart from the server log, or "" if there is
// none. path is the server's stderr file. running is true if the server has since restarted automatically.
func (p *Processes) CrashReason(path string, running bool) string {
	files := StartLog{path: path, data: p.opt.DataDir}.collected()
	if len(files) == 0 {
		files = []string{path}
	}
	for _, f := range files {
		if why := lastCrash(tailOf(f, 0), running); why != "" {
			return why
		}
	}
	return ""
}

// lastCrash returns the process that caused the last crash and its last error message.
func lastCrash(log string, running bool) (why string) {
	end := regexp.MustCompile(`^([a-z ]+(?:\\?"+[^"]*"+)?) \(PID (\d+)\) (was terminated by.*|exited with.*)`)
	words := regexp.MustCompile(`(?:FATAL|PANIC):.*`)
	var fatal []string
	served := true // failed starts are handled by StartLog.Failure
	for line := range strings.Lines(log) {
		line = strings.TrimRight(line, " \r\n")
		switch m := end.FindStringSubmatch(loggedMessage(plainLogLine(line))); {
		case strings.Contains(line, "starting PostgreSQL"):
			why, served = "", false
		case strings.Contains(line, "database system is ready to accept"):
			served = true
			if !running {
				why = ""
			}
		// normal at every shutdown
		case m != nil && strings.Contains(m[1], "worker") && strings.HasPrefix(m[3], "exited"):
		case m != nil && served && (why == "" || running):
			why = m[1] + " " + m[3]
			for _, logged := range slices.Backward(fatal) {
				if loggedBy(logged, m[2]) {
					why = words.FindString(plainLogLine(logged)) + "; " + why
					break
				}
			}
		case words.MatchString(plainLogLine(line)):
			fatal = append(fatal, line)
		}
	}
	return safetext.Truncate(why, maxLogExcerpt)
}

// maxLogExcerpt limits the log text in a problem, in bytes.
const maxLogExcerpt = 1024

// startFailure classifies the output of a server that exited during startup.
func startFailure(out, hint string) *StartError {
	r := proc.Match(startPatterns(), out)
	return &StartError{Class: r.Value, Output: out, Hint: cmp.Or(r.Hint, hint)}
}

// tailOf returns the tail of a file, starting no earlier than the offset from.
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
	if size < from { // the file was truncated or rotated
		from = 0
	}
	// return whatever could be read
	b, _ := io.ReadAll(io.NewSectionReader(f, max(from, size-proc.OutputTail), proc.OutputTail))
	return string(b)
}
