package postgres

import (
	"cmp"
	"context"
	"errors"
	"io"
	"maps"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/jackc/pgx/v5/pgconn"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/proc"
	"github.com/pgha/pgha/internal/postgres/wal"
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

// startPatterns holds the causes outside the data directory, in matching order. They take precedence, so that data is
// never removed because of a busy port or a full disk.
var startPatterns = []proc.Pattern[FailureClass]{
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
		Value:      ClassEnvironment,
		Hint:       "correct pg_hba.conf, or the file that it includes; PostgreSQL's log names the line",
		Substrings: []string{"could not load pg_hba.conf"},
	},
	{
		Value: ClassEnvironment,
		Hint: "invalid configuration: check postgresql.parameters and the ALTER SYSTEM settings in " +
			"postgresql.auto.conf",
		Substrings: []string{
			"configuration file", "invalid value for parameter", "unrecognized configuration parameter",
			"could not access file", "insufficient shared memory", "could not load server certificate",
			"could not map anonymous shared memory",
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

// connectionRejected starts the messages that clients receive during startup and shutdown. They are never the cause of
// an exit.
const connectionRejected = "the database system is "

// serverLines returns the redacted lines of a server's output. Once the server logs, a line without a severity comes
// from a command such as restore_command. It may contain any secret, and is omitted.
func serverLines(out string) []string {
	lines := strings.Split(out, "\n")
	for i, line := range lines {
		lines[i] = redact.Text(plainLogLine(line))
	}
	if slices.ContainsFunc(lines, severity.MatchString) {
		return slices.DeleteFunc(lines, func(line string) bool { return !severity.MatchString(line) })
	}
	return lines
}

// severity matches the severity in a line of PostgreSQL's log. Two spaces follow it.
var severity = regexp.MustCompile(`\p{Lu}+\d?:  \S`)

// fatalLines returns the log lines that explain a failure, for readers without a login.
func fatalLines(out string) string {
	var picked []string
	lines := serverLines(out)
	logged := "" // the detail about a bad parameter precedes the "contains errors" line
	for _, line := range lines {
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
		return proc.LastLines(strings.Join(lines, "\n"), 2)
	}
	return safetext.Truncate(strings.Join(picked[max(0, len(picked)-2):], "; "), maxLogExcerpt)
}

// Classify returns the FailureClass of any error from this package.
func Classify(err error) FailureClass {
	if start, ok := errors.AsType[*StartError](err); ok {
		return start.Class
	}
	if Unreachable(err) {
		return ClassPeer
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

var (
	processEnd   = regexp.MustCompile(`^([a-z ]+(?:\\?"+[^"]*"+)?) \(PID (\d+)\) (was terminated by.*|exited with.*)`)
	fatalMessage = regexp.MustCompile(`(?:FATAL|PANIC):.*`)
)

// lastCrash returns the process that caused the last crash and its last error message.
func lastCrash(log string, running bool) (why string) {
	var fatal []string
	served := true // failed starts are handled by StartLog.Failure
	for line := range strings.Lines(log) {
		line = strings.TrimRight(line, " \r\n")
		switch m := processEnd.FindStringSubmatch(loggedMessage(plainLogLine(line))); {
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
					why = fatalMessage.FindString(plainLogLine(logged)) + "; " + why
					break
				}
			}
		case fatalMessage.MatchString(plainLogLine(line)):
			fatal = append(fatal, line)
		}
	}
	return safetext.Truncate(why, maxLogExcerpt)
}

// maxLogExcerpt limits the log text in a problem, in bytes.
const maxLogExcerpt = 1024

// startFailure classifies the output of a server that exited during startup.
func startFailure(out, hint string) *StartError {
	r := proc.Match(startPatterns, out)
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

// The server's log quotes what clients send, even before they log in. Text in it is therefore only a hint: it may
// explain a failure, but an action needs evidence from another source, such as an isolated start.

// messageStart matches what precedes the message in the formats stderr (with a SQLSTATE if verbose), csvlog and
// jsonlog.
var messageStart = regexp.MustCompile(`:  (?:[0-9A-Z]{5}: )?|,[0-9A-Z]{5},"|"message":"`)

// loggedMessage returns a log line from the start of its message. It returns "" for a continuation line, and for a
// line in which quoted text imitates the start of a message.
func loggedMessage(line string) string {
	starts := messageStart.FindAllStringIndex(line, 2)
	if len(starts) != 1 || strings.HasPrefix(line, "\t") {
		return ""
	}
	return line[starts[0][1]:]
}

// structuredEntry matches the severity and the message in the formats csvlog and jsonlog.
var structuredEntry = regexp.MustCompile(`,([A-Z]+),[0-9A-Z]{5},"((?:[^"]|"")*)|` +
	`"error_severity":"([A-Z]+)",.*?"message":"((?:[^"\\]|\\.)*)`)

// plainLogLine converts a line of csvlog or jsonlog to the format stderr. It returns other lines unchanged.
func plainLogLine(line string) string {
	m := structuredEntry.FindStringSubmatch(line)
	if m == nil || loggedMessage(line) == "" { // quoted text can imitate an entry
		return line
	}
	return m[1] + m[3] + ":  " + strings.ReplaceAll(m[2], `""`, `"`) + strings.ReplaceAll(m[4], `\"`, `"`)
}

// An isolated start finds out why a standby fails. It admits no client, replays the local WAL and shuts down. No
// session can interfere with the replay or write to the log, so that log is the only one that counts as evidence.

// IsolatedSocketDir is the socket directory of an isolated server, because PostgreSQL insists on a socket. The agent
// does not connect to a relative path, so it observes a server that is still starting.
const IsolatedSocketDir = "pg_stat_tmp"

// PrepareIsolatedStart returns the arguments that turn StartArgs into an isolated start. It returns nil if it has
// removed a cause instead, by creating the missing directory of a tablespace in the WAL. A delayed standby replays
// only until it is consistent, because it would serve no reads while it waits for the rest.
func (w *WALFiles) PrepareIsolatedStart(ctx context.Context, delayed bool) []string {
	target := "--recovery_target=immediate" // the failure precedes consistency if the WAL is unreadable
	pending, err := w.scanFromRedo(ctx)
	if err == nil && !delayed {
		target = "--recovery_target_lsn=" + pending.Last.String()
	}
	if w.createTablespaceDirs(pending.Tablespaces) {
		return nil
	}
	return append(noTargetArgs(),
		"--hot_standby=off", // otherwise a raised setting of the primary would pause the replay
		"--listen_addresses=", "--unix_socket_directories="+IsolatedSocketDir, "--unix_socket_permissions=0700",
		"--logging_collector=off", "--log_destination=stderr", "--log_line_prefix=", "--lc_messages=C",
		"--log_min_messages=warning", "--log_error_verbosity=default",
		target, "--recovery_target_inclusive=on", "--recovery_target_action=shutdown",
	)
}

// CreateTablespaceDirs creates the missing directories of the tablespaces that the local WAL adds. It logs failures.
func (w *WALFiles) CreateTablespaceDirs(ctx context.Context) {
	pending, _ := w.scanFromRedo(ctx) // the start reports unreadable WAL
	w.createTablespaceDirs(pending.Tablespaces)
}

// createTablespaceDirs creates the directories that are missing, and reports whether it has created any.
func (w *WALFiles) createTablespaceDirs(paths []string) (created bool) {
	for _, path := range paths {
		if _, err := os.Stat(path); !strings.HasPrefix(path, "/") || !errors.Is(err, os.ErrNotExist) {
			continue
		}
		if err := os.MkdirAll(path, 0o700); err != nil {
			w.log.Warn("could not create the directory for a tablespace that was added on the primary", zap.Error(err))
			continue
		}
		w.log.Warn("created the directory for a tablespace that was added on the primary", zap.String("path", path))
		created = true
	}
	return created
}

// scanFromRedo reads the local WAL that the next start replays.
func (w *WALFiles) scanFromRedo(ctx context.Context) (none wal.ScanResult, _ error) {
	c, err := w.Data.Control()
	if err != nil {
		return none, err
	}
	segments, err := wal.ListSegments(w.Data.Path("pg_wal"), c)
	if err != nil {
		return none, err
	}
	newest := slices.Max(append(slices.Collect(maps.Keys(segments.Files)), c.Timeline))
	history, err := w.TimelineHistory(newest)
	if err != nil {
		return none, err
	}
	r, err := w.readWAL(newest, history)
	if err != nil {
		return none, err
	}
	r.Interrupt = ctx.Err
	return r.Scan(c.Redo, c.Redo, math.MaxUint64)
}

// badDataMessage matches the messages of a server whose data directory is corrupt or lacks WAL. The postmaster prints
// the last one before it has set up logging.
var badDataMessage = regexp.MustCompile(`(?m)^(?:FATAL|PANIC|LOG):  (?:` +
	`could not locate (?:a valid|required) checkpoint record|invalid checkpoint record|requested timeline (\d+)|` +
	`incorrect checksum in control file|WAL ends before end of online backup|` +
	`(invalid page in block \d+ of relation "?[\w/]+"?)|could not find redo location|` +
	`could not \w+ file "[^"]*(?:pg_control|backup_label)|invalid data in file "backup_label|` +
	`backup_label contains data inconsistent|"[^"]*" is not a valid data directory)|` +
	`^but could not open file .*pg_control`)

// IsolatedFailure is like Failure for an isolated start. It returns nil if the server has replayed its WAL.
func (l StartLog) IsolatedFailure() *StartError {
	return isolatedFailure(tailOf(l.path, l.ends[l.path]), "see "+l.path)
}

func isolatedFailure(out, hint string) *StartError {
	// After the crash of a primary, the server is not consistent until it has read past its last record.
	if strings.Contains(out, "\nLOG:  shutdown at recovery target") ||
		strings.Contains(out, "\nFATAL:  requested recovery stop point is before consistent") {
		return nil
	}
	e := startFailure(out, hint)
	m := badDataMessage.FindStringSubmatch(out)
	if e.Class != ClassOther || m == nil {
		return e
	}
	e.Class, e.Hint = ClassData, "the data directory is corrupt or lacks required WAL and cannot be recovered"
	e.InvalidPage = m[2]
	if tl, err := strconv.ParseUint(m[1], 10, 32); err == nil {
		e.Timeline = pgstate.Timeline(tl)
		e.Hint = "that timeline branched off before this data"
	}
	return e
}
