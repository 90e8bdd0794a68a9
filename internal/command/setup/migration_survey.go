package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/textfile"
	"github.com/pgha/pgha/internal/command/stack"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// survey is the inspection of one host for a migration. Nothing in it changes the host.
type survey struct {
	migration
	machine  machine
	findings stack.Findings

	file    map[string]any // the manager's configuration
	members []formerMember
	server  *server

	// choices holds those that follow from the programs on this host.
	choices  hostfile.Choices
	routes   stack.Routes
	released []int    // the ports of the manager and of Proxies
	pooled   []string // the roles that PgBouncer lists
	backups  *stack.Repositories
	// ownKeepalived is set if a keepalived continues to run.
	ownKeepalived bool
	confirming    int  // the number of standbys that may confirm commits
	strict        bool // commits will block without a standby
}

// surveyServer inspects a host on which a manager runs. It fails if the rest of the rehearsal would have no basis.
func surveyServer(ctx context.Context, former manager, o Options, m machine) (_ *survey, err error) {
	s := &survey{migration: migration{Manager: former, Lines: map[string][]string{}}, machine: m}
	if s.file, err = former.file(); err != nil {
		return nil, err
	}
	s.Manager.describeAPI(s.file)
	if s.members, err = former.members(ctx); err != nil {
		return nil, err
	}
	owner, err := proc.Unprivileged()
	if err != nil || owner == nil {
		return nil, errhint.Flag("adopt", "", "needs root and the user postgres", "run it as root")
	}
	dataDir := filepath.Clean(stack.Text(stack.Section(s.file, "postgresql"), "data_dir"))
	running, ok := findPostmaster(dataDir, owner)
	if !ok {
		return nil, errhint.With(fmt.Errorf("no server of the user postgres is running in %s", dataDir), "start it")
	}
	if s.server, err = inspectServer(ctx, running); err != nil {
		return nil, err
	}
	s.choices.Port, _ = strconv.Atoi(s.server.Port)
	s.released = []int{hostfile.RESTPort}
	if former.isPgha() {
		s.released = append(s.released, hostfile.Ports()["backup"])
	}
	s.surveyProxy(ctx)
	s.surveyKeepalived(ctx)
	s.surveyPooler(ctx, o)
	s.surveyBackups()
	s.surveyEnvironment()
	return s, nil
}

// readConfigFile returns a file of another program. A problem is an obstacle.
func (s *survey) readConfigFile(path string) string {
	text, err := readRegularFile(path)
	if err != nil {
		s.findings.Block("make it a readable file", "could not read %s: %v", path, err)
	}
	return string(textfile.Decode(text))
}

// readRegularFile refuses pipes and devices, which the owner of the directory could put there.
func readRegularFile(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOCTTY, 0)
	if err != nil {
		return nil, errors.Unwrap(err)
	}
	defer func() { _ = f.Close() }() // it is only read
	if info, err := f.Stat(); err != nil || !info.Mode().IsRegular() || info.Size() > fsutil.SmallFileMax {
		return nil, errors.New("not a small regular file")
	}
	return io.ReadAll(f)
}

// readConfigFiles is readConfigFile for files, and for the files with a suffix in directories.
func (s *survey) readConfigFiles(suffix string, paths ...string) (text string) {
	for _, path := range paths {
		files := []string{path}
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			files, _ = filepath.Glob(filepath.Join(path, "*"+suffix)) // fails only for a malformed pattern
		}
		for _, file := range files {
			text += s.readConfigFile(file) + "\n"
		}
	}
	return text
}

// memberHosts returns the names and the addresses by which other programs may refer to the members.
func (s *survey) memberHosts(ctx context.Context) (hosts []string) {
	for _, member := range s.members {
		hosts = append(hosts, member.Member, member.host())
		ips, _ := s.machine.lookup(ctx, member.host()) // its name remains
		for _, ip := range ips {
			hosts = append(hosts, ip.Unmap().String())
		}
	}
	return hosts
}

func (s *survey) surveyProxy(ctx context.Context) {
	for _, haproxy := range findServices(ctx, "haproxy*.service") {
		var found stack.Findings
		text := s.readConfigFiles(".cfg", haproxy.flagValues("-f")...)
		routes := stack.TranslateHAProxy(text, s.memberHosts(ctx), s.choices.Port, &found)
		if !routes.Any() && !found.Blocked() {
			continue // it serves something else
		}
		s.findings = append(s.findings, found...)
		s.findings.Note(stack.Replaced, "%s, by pgha-proxy.", haproxy.Name)
		s.Proxies = append(s.Proxies, haproxy.unit)
		s.released = append(s.released, routes.Bound...)
		s.routes.Primary = append(s.routes.Primary, routes.Primary...)
		s.routes.Replicas = append(s.routes.Replicas, routes.Replicas...)
		s.server.behindProxies = true
	}
	s.choices.PrimaryPorts, s.choices.ReplicaPorts = s.routes.Extra()
}

func (s *survey) surveyKeepalived(ctx context.Context) {
	for _, other := range findServices(ctx, "vip-manager*.service") {
		s.findings.Block("move its clients to a virtual IP address of keepalived in front of HAProxy, and disable it",
			"%s reads the leader from the former consensus store", other.Name)
	}
	for _, keepalived := range findServices(ctx, "keepalived.service") {
		path := cmp.Or(append(keepalived.flagValues("-f", "--use-file"), "/etc/keepalived/keepalived.conf")...)
		text, scripts := s.readConfigFile(path), ""
		for _, script := range stack.KeepalivedScripts(text) {
			if content, _ := readRegularFile(script); !slices.Contains(content, 0) { // not a compiled program
				scripts += string(content) + "\n"
			}
		}
		s.choices.VIP = stack.TranslateKeepalived(text, scripts, s.server.behindProxies, &s.findings)
		s.ownKeepalived = s.choices.VIP == ""
		if !s.ownKeepalived {
			s.Keepalived = []unit{keepalived.unit}
			s.findings.Note(stack.Replaced, "%s, by pgha-vip, which uses multicast.", keepalived.Name)
		}
	}
}

func (s *survey) surveyPooler(ctx context.Context, o Options) {
	hosts := append(s.memberHosts(ctx), s.choices.VIP)
	leadsToPrimary := func(host string, port int) bool {
		ip, _ := netip.ParseAddr(host)
		local := host == "" || host == "localhost" || ip.IsLoopback()
		return (local || slices.Contains(hosts, host)) && (port == s.choices.Port || slices.Contains(s.routes.Primary, port))
	}
	for _, pgbouncer := range findServices(ctx, "pgbouncer*.service") {
		pooler := stack.ParsePgBouncer(s.readConfigFile(pgbouncer.args[len(pgbouncer.args)-1]))
		if pooler.InUse() || o.Pooler && pooler.Port() == hostfile.WritePort {
			s.Proxies = append(s.Proxies, pgbouncer.unit)
			s.released = append(s.released, pooler.Port())
		}
		if !pooler.InUse() {
			continue
		}
		s.choices.Pooler = true
		s.choices.PoolMode, s.choices.PoolerSettings = pooler.Translate(leadsToPrimary, &s.findings)
		s.findings.Note(stack.Replaced, "%s, by pgha-pooler.", pgbouncer.Name)
		if file := pooler.AuthFile(); file != "" {
			s.pooled = pooler.Clients(s.readConfigFile(file))
		}
		s.checkCertificate("PgBouncer", pooler.Certificate(), o)
	}
}

// checkCertificate refuses to replace a certificate that clients may verify.
func (s *survey) checkCertificate(program, file string, o Options) {
	if file != "" && !strings.HasSuffix(file, "/ssl-cert-snakeoil.pem") && !o.ReplaceCertificate {
		s.findings.Block("on the leader, add --replace-certificate, and give the clients the CA certificate that it prints",
			"%s has its own certificate, %s, which clients may verify", program, file)
	}
}

// surveyBackups takes over pgBackRest if the server calls it directly, and if its configuration has a translation.
func (s *survey) surveyBackups() {
	archiver := s.server.archiver()
	if archiver == "" || s.Manager.isPgha() && slices.Contains(s.server.Generated, archiver) &&
		strings.Contains(s.server.Settings[archiver], s.server.DataDir+".pgha/") {
		return
	}
	stanza, file := stack.ParseArchiveCommand(s.server.Settings[archiver])
	var err error
	if stanza == "" {
		err = errors.New("it does not only call pgBackRest")
	} else if slices.ContainsFunc(s.Manager.toolVariables, func(v string) bool { return strings.HasPrefix(v, variablePrefix) }) {
		err = errors.New("variables configure pgBackRest")
	} else {
		err = s.takeOverPgBackRest(stanza, file)
	}
	if err != nil {
		s.findings.Note(stack.Kept, "Your own %s and backup jobs, because %v. pghactl backup does not manage them.", archiver, err)
	}
}

func (s *survey) takeOverPgBackRest(stanza, file string) (err error) {
	isDefault := file == ""
	if isDefault {
		file = "/etc/pgbackrest/pgbackrest.conf"
		if _, err := os.Stat(file); err != nil {
			file = "/etc/pgbackrest.conf"
		}
	}
	includes, _ := filepath.Glob(filepath.Join(filepath.Dir(hostfile.BackupOptionsFile), "*.conf"))
	if s.backups, err = stack.ParsePgBackRest(s.readConfigFile(file), s.readConfigFiles("", includes...), stanza); err != nil {
		return err
	}
	if len(s.backups.Secrets) > 0 {
		if !isDefault { // with --config, pgBackRest does not read the directory to which they would move
			s.backups = nil
			return errors.New("the credentials are in a file that --config names")
		}
		if slices.Contains(includes, hostfile.BackupOptionsFile) {
			s.findings.Block("rename it", "%s exists, and init creates it", hostfile.BackupOptionsFile)
		}
		s.Lines[file] = s.backups.SecretLines // pgBackRest rejects an option that two files set
		s.findings.Note(stack.Replaced, "The credentials in %s move to %s.", file, hostfile.BackupOptionsFile)
	}
	s.surveyBackupJobs(stanza)
	s.backups.Describe(&s.findings)
	s.choices.BackupOptions = s.backups.Secrets
	s.choices.PgBackRest, err = json.Marshal(s.backups.Section())
	delete(s.server.Settings, "archive_command")
	return err
}

func (s *survey) surveyBackupJobs(stanza string) {
	link, _ := os.Readlink("/etc/localtime") // without it, the zone is UTC
	_, zone, _ := strings.Cut(link, "zoneinfo/")
	if strings.HasSuffix(zone, "UTC") {
		zone = ""
	}
	for _, pattern := range []string{"/etc/crontab", "/etc/cron.d/*", "/var/spool/cron/crontabs/*", "/var/spool/cron/*"} {
		files, _ := filepath.Glob(pattern) // fails only for a malformed pattern
		for _, file := range files {
			text, _ := readRegularFile(file) // some are directories
			for _, job := range stack.BackupJobs(string(text), stanza) {
				if s.backups.Schedule(job, zone) {
					s.Lines[file] = append(s.Lines[file], job.Line)
					s.findings.Note(stack.Replaced, "The %s backup at %q in %s, by the same schedule in pgha.backup.",
						job.Type, job.Schedule, file)
				}
			}
		}
	}
	s.findings.Note(stack.Kept, "Any other job or timer that runs pgBackRest. pgha adds only a weekly test restore.")
}

// surveyEnvironment finds the variables that would override the generated configuration, and those that the agent lacks.
func (s *survey) surveyEnvironment() {
	path := filepath.Join(filepath.Dir(hostfile.DefaultConfig), "pgha.env")
	text, _ := readRegularFile(path) // most hosts lack it
	for _, name := range s.Manager.toolVariables {
		if !strings.Contains("\n"+string(text), "\n"+name+"=") {
			s.findings.Block("add it to "+path+", which only root may read",
				"%s has the variable %s, which PostgreSQL's archiver would lose", s.Manager.Name, name)
		}
	}
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); strings.HasPrefix(line, "PATRONI_") || strings.HasPrefix(line, "PGHA_") {
			s.Lines[path] = append(s.Lines[path], line)
		}
	}
}

// catalogSum identifies the content of the repositories that are directories, as this host sees them.
func (s *survey) catalogSum(ctx context.Context) string {
	if s.backups == nil || len(s.backups.Catalogs()) == 0 {
		return ""
	}
	sum, _ := runAsPostgres(ctx, append([]string{"sha256sum", "--"}, s.backups.Catalogs()...)...) // the probe reports a missing one
	return sum
}
