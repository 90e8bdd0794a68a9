package config

import (
	"fmt"
	"maps"
	"net/url"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

const (
	keyBackup  = "backup"
	backupPath = pghaSection + "." + keyBackup
)

// Default schedules, in UTC.
const (
	defaultFullSchedule         = "0 2 * * 0"
	defaultDifferentialSchedule = "0 2 * * 1-6"
	defaultDailySchedule        = "0 2 * * *"
	defaultVerifySchedule       = "0 5 * * 6"
)

// ParseBackup parses a value with the syntax of pgha.backup, as decoded from JSON or YAML. path names it in messages.
// The error is of type Problems.
func ParseBackup(path string, v any) (Backup, error) {
	r := &dynamicReader{}
	b := r.backupSection(path, v)
	for _, w := range r.warnings {
		if w.Kind == Harmful {
			r.fatal = append(r.fatal, w)
		}
	}
	return b, r.fatal.err()
}

// checkArchiving refuses the parameters that would compete with pgha.backup for archiving WAL.
func (r *dynamicReader) checkArchiving(d *Dynamic) {
	if !d.Backup.Archives() {
		return
	}
	for _, name := range []string{"archive_command", "archive_library"} {
		if d.PostgreSQL.Parameters[name] != "" {
			r.note(Harmful, "postgresql.parameters."+name,
				backupPath+" archives WAL itself: remove "+name+" in the same edit")
		}
	}
}

// backupSection makes every invalid value fatal, because ignoring the section would silently stop WAL archiving.
func (r *dynamicReader) backupSection(path string, v any) Backup {
	if v == nil {
		return Backup{}
	}
	var b Backup
	s := bind(path, &b)
	s.setDefaults()
	p := backupParser{path: path}
	if text, ok := v.(string); ok {
		v, p.oneLine = map[string]any{"to": text}, true
	}
	d := newDecoder()
	d.unknownKey = func(section, key string, _ *node, siblings []string) {
		if why := operatorKey(strings.TrimPrefix(section, path+"."), key); why != "" {
			r.note(Ignored, join(section, key), why)
		} else {
			r.note(Harmful, join(section, key), expectedKeys(key, siblings))
		}
	}
	d.structure(s, fromAny(v))
	p.problems = d.problems
	if len(p.problems) == 0 {
		p.complete(&b)
	}
	r.fatal = append(r.fatal, p.problems...)
	return b
}

// operatorKey returns why a key of PGO's spec.backups.pgbackrest has no effect, or "" if it is no such key.
func operatorKey(section, key string) string {
	switch {
	case strings.HasSuffix(section, "].volume") && key == "volumeClaimSpec":
		return "mount a volume that all members share at the repository's path"
	case section != "pgbackrest":
		return ""
	case key == "configuration":
		return "put these files into the directory pgbackrest.include"
	case key == "manual":
		return "use pghactl backup now"
	case key == "restore":
		return "use pghactl restore"
	case slices.Contains([]string{"image", "jobs", "log", "metadata", "repoHost", "sidecars"}, key):
		return "pgBackRest runs next to PostgreSQL"
	}
	return ""
}

// walReserve decodes "never", a percentage or a size.
func (d *decoder) walReserve(path string, n *node, v reflect.Value) {
	var r WALReserve
	valid := true
	if number, isPercent := strings.CutSuffix(n.text, "%"); isPercent {
		r.Percent, _ = strconv.Atoi(strings.TrimSpace(number))
		valid = r.Percent >= 1 && r.Percent <= 90
	} else if n.text == "never" {
		r.Never = true
	} else {
		size, err := pgoptions.ParseBytes(n.text, 1)
		r.Bytes, valid = Bytes(size), err == nil && size >= 1<<20
	}
	if !valid {
		d.bad(path, n, "expected a percentage from 1% to 90%, a size such as 2GB, or never")
		return
	}
	v.Set(reflect.ValueOf(r))
}

// backupParser validates a decoded section and fills in its defaults.
type backupParser struct {
	path     string
	oneLine  bool // the section is only a location
	problems Problems
}

func (p *backupParser) bad(key, value, format string, args ...any) {
	problem := Problem{Path: join(p.path, key), Want: fmt.Sprintf(format, args...)}
	if p.oneLine {
		problem.Path = p.path
	}
	if value != "" {
		problem.Value = quoteValue(value)
	}
	p.problems = append(p.problems, problem)
}

// secret reports a secret without repeating it.
func (p *backupParser) secret(key, remedy string) {
	p.bad(key, "", "a secret must not be stored in the dynamic configuration, which GET /config shows to everyone: %s",
		remedy)
}

func (p *backupParser) complete(b *Backup) {
	if b.WALG != nil && (b.PgBackRest != nil || b.To != "") {
		p.bad("wal-g", "", "only one tool can archive WAL: remove either wal-g, or pgbackrest and to")
		return
	}
	if b.To != "" {
		if p.expandLocation(b); len(p.problems) > 0 {
			return
		}
	}
	// A hand-written archive_command loses WAL only if the operator has set a limit.
	if b.Archives() && b.DropWALBelow == (WALReserve{}) {
		b.DropWALBelow.Percent = 10
	}
	if b.PgBackRest != nil {
		p.pgBackRest(b.PgBackRest)
	}
	if b.WALG != nil {
		p.walG(b.WALG)
	}
	if b.Logical != nil {
		p.logical(b.Logical)
	}
	if b.Verify != nil {
		p.schedule("verify", &b.Verify.Schedule, defaultVerifySchedule)
		if !b.Archives() {
			p.bad("verify", "", "there are no backups to verify: add to, pgbackrest or wal-g")
		}
	}
}

func (p *backupParser) cron(key, line string) {
	const example = `expected five fields (minute, hour, day, month, weekday), such as "0 2 * * *"`
	if line == "" {
		return
	}
	if _, err := parseCron(line); err != nil {
		p.bad(key, line, "invalid cron line (%v): %s", err, example)
	} else if (Schedule{Cron: line}).Next(time.Unix(0, 0)).IsZero() {
		p.bad(key, line, "this date does not exist: %s", example)
	}
}

func (p *backupParser) schedule(section string, s *Schedule, defaultLine string) {
	switch {
	case !s.IsSet():
		s.Cron = defaultLine
	case s.Cron != "" && s.Interval != 0:
		p.bad(section+".interval", s.Interval.String(), "given together with schedule: keep one")
	case s.Cron == "" && s.Interval < time.Second:
		p.bad(section+".interval", s.Interval.String(), "expected a time such as 6h")
	default:
		p.cron(section+".schedule", s.Cron)
	}
}

// location parses an absolute path or a bucket URL. A path gets the scheme file. It returns nil after a problem.
func (p *backupParser) location(key, text string) *url.URL {
	if filepath.IsAbs(text) {
		return &url.URL{Scheme: "file", Path: filepath.Clean(text)}
	}
	u, err := url.Parse(text)
	atOnlyInPath := err == nil && u.User == nil && strings.Contains(u.Path, "@")
	hasSecret := strings.Contains(text, "@") && !atOnlyInPath
	if err == nil {
		for name := range u.Query() {
			hasSecret = hasSecret || IsSecretName(name) || name == "sig"
		}
	}
	switch {
	case hasSecret:
		p.secret(key, "remove the credentials from the URL and set them in the agent's environment")
	case err == nil && (isDirectoryURL(u) || isBucketURL(u)):
		return u
	default:
		p.bad(key, text,
			"expected an absolute path, s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or azblob://CONTAINER/PREFIX")
	}
	return nil
}

func isDirectoryURL(u *url.URL) bool {
	return u.Scheme == "file" && u.Host == "" && filepath.IsAbs(u.Path)
}

func isBucketURL(u *url.URL) bool {
	return slices.Contains([]string{"s3", "gs", "azblob"}, u.Scheme) && u.Host != ""
}

// IsSecretName reports whether an option of pgBackRest, a variable or a URL parameter with this name holds a secret.
func IsSecretName(name string) bool {
	name = strings.ToLower(strings.ReplaceAll(name, "_", "-"))
	return regexp.MustCompile(`(^|-)(secret|pass|password|pgpassword|passphrase|token|access-key|access-key-id|` +
		`(secret|encryption|api|private|account|shared|customer|url|s3|azure|storage|pgp|libsodium)-key|` +
		`apikey|connection-string|credential|signature|sas|sse-c)$`).MatchString(name)
}

func (p *backupParser) walG(w *WALG) {
	p.schedule("wal-g", &w.Schedule, defaultDailySchedule)
	for _, name := range sortedKeys(w.Env) {
		key := "wal-g.env." + name
		switch {
		case !regexp.MustCompile(`^[A-Z_][A-Z0-9_]*$`).MatchString(name):
			p.bad(key, "", "expected the name of an environment variable, such as WALG_S3_PREFIX")
		case IsSecretName(name), regexp.MustCompile(`://[^/@]*:[^/@]*@`).MatchString(w.Env[name]):
			p.secret(key, "set "+name+" in the agent's environment")
		case !strings.HasPrefix(name, "WAL") &&
			!regexp.MustCompile(`^(AWS|S3|GCS|GOOGLE|AZURE|OS|SSH|TOTAL)_`).MatchString(name):
			p.bad(key, "", "not a setting of WAL-G or its storage: set it in the agent's environment")
		case strings.ContainsAny(w.Env[name], "\r\n\x00"):
			p.bad(key, w.Env[name], "expected a single line")
		}
	}
}

func (p *backupParser) logical(l *LogicalBackup) {
	p.schedule("logical", &l.Schedule, defaultDailySchedule)
	p.location("logical.to", l.To)
}

// ExpandBackup rewrites "pgha.backup: LOCATION" in a decoded dynamic configuration as a section with the key "to". Call
// it before setting another key of that section, which would otherwise replace the location and so end the backups.
func ExpandBackup(doc map[string]any) {
	section, _ := doc[pghaSection].(map[string]any)
	if location, ok := section[keyBackup].(string); ok {
		section[keyBackup] = map[string]any{"to": location}
	}
}

// withExpandedBackup is like ExpandBackup, but returns a shallow copy and leaves doc unchanged.
func withExpandedBackup(doc map[string]any) map[string]any {
	doc = maps.Clone(doc)
	if section, ok := doc[pghaSection].(map[string]any); ok {
		doc[pghaSection] = maps.Clone(section)
	}
	ExpandBackup(doc)
	return doc
}

// extendsBackup reports whether doc has pgha.backup as a section without any of the alternatives to the key "to".
func extendsBackup(doc map[string]any) bool {
	section, _ := doc[pghaSection].(map[string]any)
	backup, isSection := section[keyBackup].(map[string]any)
	pgBackRest, _ := backup["pgbackrest"].(map[string]any)
	return isSection && backup["wal-g"] == nil && pgBackRest["repos"] == nil
}
