package setup

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unicode"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/generated"
	"github.com/pgha/pgha/internal/migrate"
	"github.com/pgha/pgha/internal/postgres"
	"github.com/pgha/pgha/internal/profile"
)

const (
	defaultCluster = "main"
	baseDir        = "/var/lib/pgha"
	etcdDir        = baseDir + "/etcd"
)

// Choices holds the options that are equal on all members. Their JSON form is part of the token.
type Choices struct {
	Cluster string   `json:"cluster"`
	Hosts   []string `json:"hosts"` // addresses of the etcd members; the first one creates the etcd cluster
	// WitnessHost is the one of Hosts that runs only etcd, or "".
	WitnessHost     string `json:"witness,omitempty"`
	Port            int    `json:"port"`              // of PostgreSQL
	PGVersion       int    `json:"version,omitempty"` // major version
	SynchronousMode string `json:"mode,omitempty"`
	Pooler          bool   `json:"pooler,omitempty"`
	VIP             string `json:"vip,omitempty"`      // virtual IP address for clients
	DNSName         string `json:"dns_name,omitempty"` // name of a load balancer

	Backup string `json:"backup,omitempty"` // directory or bucket URL
	// PgBackRest is the cluster setting pgha.backup.pgbackrest. It lists the repositories if Backup is empty.
	PgBackRest json.RawMessage `json:"pgbackrest,omitempty"`
	// BackupOptions holds further options of pgBackRest for the repositories, which may be secrets.
	BackupOptions map[string]string `json:"backup_options,omitempty"`
	// BackupMarker is the value of the marker that the first host has written into the directory Backup, or "".
	BackupMarker string `json:"backup_marker,omitempty"`

	// AppVerifier is the SCRAM verifier of the role app. It is empty if init has not created that role, or if the
	// cluster was restored without its token.
	AppVerifier string `json:"app,omitempty"`
	// Former holds the secrets that rotations have replaced, for the clients that still have their CA certificates.
	Former []string `json:"former,omitempty"`
	// Adopted is the system identifier of the server from which the cluster was made, or "". Needs is set with it.
	Adopted string `json:"adopted,omitempty"`
	Needs   *needs `json:"needs,omitempty"`
}

// host describes all that init has set up on this machine. It is stored in host.json, beside the configuration file,
// and the generated files follow from it alone.
type host struct {
	Choices
	Name    string `json:"name"`
	Site    string `json:"site,omitempty"`
	Address string `json:"address"` // at which the others reach this host

	// Secrets holds the trusted cluster secrets, of which there are several only during a rotation. The first one issues
	// the certificates, and is that of the token.
	Secrets []string `json:"secrets"`
	// PasswordSecret is the secret from which the passwords derive. A rotation replaces it last.
	PasswordSecret string `json:"password_secret"`
	// AdminVerifier stands for the password of admin on a command line, which other users can read.
	AdminVerifier string `json:"admin,omitempty"`

	Voter      bool   `json:"voter"`       // this host runs etcd
	EtcdListen string `json:"etcd_listen"` // the local IP address that etcd binds to
	// Seeds holds Hosts as of this host's last join. Unlike Hosts, it changes only with a restart of the agent.
	Seeds []string `json:"seeds"`
	// Members holds the hosts of the other members that run no etcd.
	Members []string `json:"members,omitempty"`

	BinDir     string            `json:"bin_dir,omitempty"`
	DataDir    string            `json:"data_dir,omitempty"`
	Parameters map[string]string `json:"parameters,omitempty"` // of PostgreSQL, for this host only

	// Settings is bootstrap.dcs. It is empty on a host that must not create a database.
	Settings json.RawMessage `json:"settings,omitempty"`
	// Restored is set on all hosts of a restore. DataSource is bootstrap.data_source, on the first one.
	Restored   bool        `json:"restored,omitempty"`
	DataSource *dataSource `json:"data_source,omitempty"`
	// ResetsAdmin is set if the restore gives admin the password of a new token.
	ResetsAdmin bool `json:"resets_admin,omitempty"`
	// Adoption is set until the server of this host has been handed over to the agent.
	Adoption *adoption `json:"adoption,omitempty"`

	PoolerNames       []string `json:"pooler_names,omitempty"` // in the poolers' certificate
	PoolerConnections int      `json:"pooler_connections,omitempty"`
	VIPDevice         string   `json:"vip_device,omitempty"`

	// Checksums has the SHA-256 sum of each generated file, by path. It tells an edited file from an outdated one.
	Checksums map[string]string `json:"checksums,omitempty"`
	// Pending has the sums of the files that an unfinished command may have written.
	Pending []string `json:"pending,omitempty"`

	configFile string // the path of pgha.yml
	stored     string // the content of host.json when it was last read or written
}

// loadHost returns the host that has the given configuration file, or nil if init has not set it up. Its error wraps
// errHostFileLost if init can rebuild the description.
func loadHost(configFile string) (*host, error) {
	h := &host{configFile: configFile}
	path := h.path(generated.HostFile)
	lost := func(cause error) error {
		return errhint.With(fmt.Errorf("%w: %s: %s", errHostFileLost, path, cause.Error()),
			"to rebuild it, run: pgha-agent init --token -")
	}
	text, err := readOwnFile(path)
	switch missing := errors.Is(err, fs.ErrNotExist); {
	case missing && exists(configFile):
		if text, _ := readOwnFile(configFile); generated.ByInit(text) {
			return nil, lost(fs.ErrNotExist)
		}
		if _, earlier := earlierFiles(configFile); earlier { // only a dry run gets here
			return nil, errhint.With(fmt.Errorf("an earlier version of init has written %s", configFile),
				"to convert it, run: pgha-agent init")
		}
		return nil, flagError("config", configFile, "the file already exists without "+path+", and is never overwritten",
			"if this host has never been a member, move the file away\n"+manualPoolerHint)
	case missing:
		return nil, nil
	case err != nil:
		return nil, err
	}
	if err := checkFormat(path, text); err != nil {
		return nil, err
	}
	h.stored = string(text)
	if err = json.Unmarshal(text, h); err == nil {
		err = h.validate()
	}
	if err != nil {
		return nil, lost(err)
	}
	if err := decodeStrictly(text, new(host)); err != nil {
		return nil, errhint.With(fmt.Errorf("could not load %s: %w", path, err),
			"undo any edit of this file; if a newer version of pgha has written it, install that version")
	}
	return h, nil
}

// loadServer is loadHost for a command that needs a server that init has set up. manual is the remedy otherwise.
func loadServer(configFile, manual string) (*host, error) {
	if err := convertHost(configFile, io.Discard); err != nil {
		return nil, err
	}
	h, err := loadHost(configFile)
	switch {
	case errors.Is(err, errHostFileLost), errors.As(err, new(*storedformat.Error)):
		return nil, err
	case err != nil:
		return nil, errhint.With(fmt.Errorf("could not read the setup of this host: %s", err.Error()),
			"run this command as root\n%s", manual)
	case h == nil:
		return nil, errhint.With(errors.New("pgha-agent init has not set up this host"),
			"run this command on a member\n%s", manual)
	case h.isWitness():
		return nil, errhint.With(errors.New("this host is a witness, which has no copy of the database"),
			"run this command on a server; if none remains, see /usr/share/doc/pgha/docs/how-to/disaster-recovery.md")
	}
	return h, nil
}

// decodeStrictly refuses unknown fields, which the next write would drop.
func decodeStrictly(text []byte, into any) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	return decoder.Decode(into)
}

// document returns host.json. The agent reads parts of it, and may read each of its secrets elsewhere too.
func (h *host) document() file {
	text, _ := json.MarshalIndent(h, "", "  ") //nolint:errchkjson // its raw messages have been parsed or encoded
	return file{path: h.path(generated.HostFile), text: string(text) + "\n", group: "postgres"}
}

func (h *host) save() error {
	f := h.document()
	h.stored = f.text
	return f.write()
}

// announce adds the sums of updates to Pending in the stored description. It precedes their writes, so that they do
// not count as edits after an interruption.
func (h *host) announce(updates []update) error {
	stored := &host{configFile: h.configFile}
	if err := json.Unmarshal([]byte(h.stored), stored); err != nil {
		return err
	}
	n := len(stored.Pending)
	for _, u := range updates {
		if sum := checksum(u.text); sum != stored.Checksums[u.path] {
			stored.Pending = append(stored.Pending, sum)
		}
	}
	if len(stored.Pending) == n {
		return nil
	}
	err := stored.save()
	h.stored = stored.stored
	return err
}

// lock excludes other commands that change this host, such as a rotation. It fails if one has done so since h was read.
func (h *host) lock() (unlock func(), _ error) {
	if h.stored == "" {
		return func() {}, nil
	}
	unlock, err := h.lockDirectory()
	if err != nil {
		return nil, err
	}
	if text, _ := readOwnFile(h.path(generated.HostFile)); string(text) != h.stored {
		unlock()
		return nil, errhint.With(errors.New("another command has changed this host meanwhile"), "repeat the command")
	}
	return unlock, nil
}

func (h *host) lockDirectory() (unlock func(), _ error) {
	dir, err := os.Open(filepath.Dir(h.configFile))
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX); err != nil {
		return nil, errors.Join(err, dir.Close())
	}
	return func() { _ = dir.Close() }, nil // it was only read
}

// path returns the path of a file in the directory of the configuration.
func (h *host) path(name string) string { return filepath.Join(filepath.Dir(h.configFile), name) }

func (h *host) caFile() string { return h.path(pki.CAFileName) }

// isWitness reports whether this host runs only etcd. Its name identifies a witness in etcd's member list, so there is
// no setting that could disagree with the membership.
func (h *host) isWitness() bool { return cluster.IsWitness(h.Name) }

// token returns the token for other hosts.
func (h *host) token() string { return encodeToken(h.Secrets[0], h.Choices) }

// password returns the password of an account. One password reveals neither the token nor any other password.
func (h *host) password(account string) string {
	return profile.Password(h.PasswordSecret, account)
}

// derivePasswords makes secret the source of the passwords.
func (h *host) derivePasswords(secret string) (err error) {
	if h.PasswordSecret != secret {
		h.PasswordSecret = secret
		h.AdminVerifier, err = postgres.SCRAMVerifier(h.password(adminUser))
	}
	return err
}

// clientHosts returns the hosts of all members, without the witness.
func (h *host) clientHosts() (hosts []string) {
	for _, address := range slices.Concat(h.Hosts, h.Members, []string{h.Address}) {
		if address != h.WitnessHost && !slices.Contains(hosts, address) {
			hosts = append(hosts, address)
		}
	}
	return hosts
}

// setMembers sets Members from the hosts of all registered members. It skips invalid ones, which any member can publish.
func (h *host) setMembers(hosts []string) {
	h.Members = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(hosts))), func(address string) bool {
		return !isHost(address) || address == h.Address || slices.Contains(h.Hosts, address)
	})
}

// units returns the systemd units of this host.
func (h *host) units() (units []string) {
	if h.Voter {
		units = append(units, "pgha-etcd")
	}
	if !h.isWitness() {
		units = append(units, "pgha-agent")
	}
	return append(units, h.clientUnits()...)
}

// clientUnits returns the units through which clients reach the cluster.
func (h *host) clientUnits() (units []string) {
	if !h.isWitness() {
		units = append(units, "pgha-proxy")
	}
	if h.VIP != "" {
		units = append(units, "pgha-vip")
	}
	if h.Pooler {
		units = append(units, "pgha-pooler", "pgha-pooler-read")
	}
	return units
}

// servers returns the number of hosts without the witness.
func (c Choices) servers() int {
	if slices.Contains(c.Hosts, c.WitnessHost) {
		return len(c.Hosts) - 1
	}
	return len(c.Hosts)
}

// strict reports whether commits of a new cluster block without a standby.
func (c Choices) strict() bool {
	return c.SynchronousMode != "off" && c.servers() >= config.StrictServers
}

// newSettings returns the settings of a new cluster.
func (c Choices) newSettings() map[string]any {
	own := map[string]any{"proxy": true, "servers": c.servers()}
	for key, value := range map[string]string{"vip": c.VIP, "dns_name": c.DNSName, "adopted": c.Adopted} {
		if value != "" {
			own[key] = value
		}
	}
	if backup := c.backupSection(); len(backup) > 0 {
		backup["verify"] = map[string]any{"schedule": "0 5 * * 6"} // a weekly test restore
		own["backup"] = backup
	}
	settings := profile.Settings()
	if c.Adopted == "" { // other sizes would change the plans of running applications
		config.MergePatch(settings, profile.Tuning())
	}
	config.MergePatch(settings, map[string]any{
		"synchronous_mode": map[string]any{"off": false, "on": true, "quorum": "quorum"}[c.SynchronousMode],
		"postgresql": map[string]any{
			"pg_hba": []string{
				"# pgha's rules for postgres, replicator and pgha_pooler come first (pgha.member_hba)",
				"local all all scram-sha-256", "hostssl all all all scram-sha-256",
			},
		},
		"pgha": own,
	})
	return settings
}

// takeSettings replaces the choices that are stored in the cluster's settings.
func (c *Choices) takeSettings(d config.Dynamic) {
	c.Adopted = d.Adopted
	c.SynchronousMode = map[config.SyncMode]string{
		config.SyncOff: "off", config.SyncOn: "on", config.SyncQuorum: "quorum",
	}[d.WrittenMode]
	c.VIP, c.DNSName = d.Clients.VIP, d.Clients.DNSName
	var written struct {
		Pgha struct {
			Backup struct{ PgBackRest json.RawMessage }
		}
	}
	if d.Backup.PgBackRest != nil { // the section is valid
		_ = json.Unmarshal(d.Raw, &written) // it fails for a section that is only a location
	}
	if c.Backup != d.Backup.To {
		c.BackupMarker = ""
	}
	c.Backup, c.PgBackRest = d.Backup.To, written.Pgha.Backup.PgBackRest
}

// validate checks each value that root writes into a file or passes to a program. The values come from flags, a token,
// the consensus store, or files of the user postgres.
func (h *host) validate() error {
	if err := h.Choices.validate(); err != nil {
		return err
	}
	switch {
	case !isName(h.Name):
		return flagError("name", h.Name, notAName, "use a name such as --name db1")
	case h.Name == "localhost":
		return flagError("name", h.Name, "member names must be unique", "set the host name, or use --name db1")
	case h.Site != "" && !isName(h.Site):
		return flagError("site", h.Site, notAName, "use a name such as --site east")
	case h.DataDir != "" && !isPath(h.DataDir):
		return flagError("data-dir", h.DataDir, "not an absolute path", "use a path such as /srv/postgresql/main")
	case h.BinDir != "" && !isPath(h.BinDir):
		return flagError("bin-dir", h.BinDir, "not an absolute path", "use a path such as /usr/lib/postgresql/17/bin")
	}
	return checkFields(map[string]bool{
		"address": all(slices.Concat(h.Seeds, h.Members, []string{h.Address}), isHost),
		"secret":  len(h.Secrets) > 0 && all(h.Secrets, isSecret) && isSecret(h.PasswordSecret),
	})
}

const notAName = "must start with a letter or digit and contain only letters, digits, '_', '.' and '-'"

func (c Choices) validate() error {
	if err := cmp.Or(validateHosts(c.Hosts), c.validateClients()); err != nil { // both only compare
		return err
	}
	switch {
	case !isName(c.Cluster):
		return flagError("cluster", c.Cluster, notAName, "use a name such as --cluster orders")
	case c.Port < 1024 || c.Port > 65535 || slices.Contains(reservedPorts(), c.Port):
		return flagError("port", strconv.Itoa(c.Port), "not a usable port for PostgreSQL",
			fmt.Sprint("use a port from 1024 to 65535 other than ", reservedPorts()))
	case !slices.Contains([]string{"", "off", "on", "quorum"}, c.SynchronousMode):
		return flagError("synchronous-mode", c.SynchronousMode, "unknown mode", "use off, on or quorum")
	}
	if _, err := c.parseBackup(); err != nil {
		return err
	}
	options := true
	for name, value := range c.BackupOptions {
		options = options && isRepositoryOption(name, value)
	}
	return checkFields(map[string]bool{
		"witness":           c.WitnessHost == "" || isHost(c.WitnessHost),
		"backup option":     options,
		"backup marker":     strings.Trim(c.BackupMarker, "0123456789abcdef") == "",
		"password verifier": regexp.MustCompile(`^(` + verifierPattern + `)?$`).MatchString(c.AppVerifier),
		"former secret":     all(c.Former, isSecret),
		"system identifier": strings.Trim(c.Adopted, "0123456789") == "",
		"tablespace":        c.Needs == nil || all(c.Needs.Tablespaces, isPath),
	})
}

// verifierPattern matches a SCRAM verifier.
const verifierPattern = `SCRAM-SHA-256\$[0-9]+:[A-Za-z0-9+/=$:]+`

// checkFields returns an error for the first field that is not valid. It omits the value, which may be a secret.
func checkFields(valid map[string]bool) error {
	for _, name := range slices.Sorted(maps.Keys(valid)) {
		if !valid[name] {
			return errhint.With(fmt.Errorf("the token or the cluster has an invalid %s", name), tokenHint)
		}
	}
	return nil
}

func all(values []string, valid func(string) bool) bool {
	return !slices.ContainsFunc(values, func(value string) bool { return !valid(value) })
}

func (c Choices) validateClients() error {
	switch {
	case c.VIP != "" && !config.ValidVIP(c.VIP):
		return flagError("vip", c.VIP, "not a unicast IP address in its shortest form, without a prefix length",
			"use a free address in the hosts' subnet, such as --vip 10.0.0.10")
	case c.DNSName != "" && !config.ValidDNSName(c.DNSName):
		return flagError("dns-name", c.DNSName, "not a host name",
			"use the name of the load balancer, such as --dns-name db.example.com")
	}
	return nil
}

const hostsHint = "list the addresses of all members, in the same order on each: --hosts 10.0.0.1,10.0.0.2,10.0.0.3"

func validateHosts(hosts []string) error {
	if len(hosts) == 0 {
		return flagError("hosts", "", "required", hostsHint)
	}
	for i, host := range hosts {
		ip, err := netip.ParseAddr(host)
		numeric := strings.Trim(host, "0123456789.") == ""
		switch {
		case err != nil && (numeric || !isName(host)), ip.Zone() != "":
			return flagError("hosts", host, "not an IP address or a host name (without a port)", hostsHint)
		case ip.IsUnspecified(), len(hosts) > 1 && (ip.IsLoopback() || host == "localhost"):
			return flagError("hosts", host, "the other members cannot connect to this address", hostsHint)
		case slices.Contains(hosts[:i], host):
			return flagError("hosts", host, "listed twice", hostsHint)
		}
	}
	return nil
}

func isHost(s string) bool { return validateHosts([]string{s}) == nil }

// isName reports whether s is safe as a DNS name, a path element and an unquoted shell word.
func isName(s string) bool {
	return regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]*$`).MatchString(s)
}

// isPath reports whether s is an absolute path that fits into one line of a file.
func isPath(s string) bool { return filepath.IsAbs(s) && !strings.ContainsFunc(s, unicode.IsControl) }

func hostPort(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }

func endpoints(hosts []string, port int) []string {
	list := make([]string, len(hosts))
	for i, host := range hosts {
		list[i] = hostPort(host, port)
	}
	return list
}

func hostOf(address string) string {
	host, _, _ := net.SplitHostPort(address) // empty for a member that never started
	return host
}

func sameElements(a, b []string) bool {
	return slices.Equal(slices.Sorted(slices.Values(a)), slices.Sorted(slices.Values(b)))
}

// A cluster secret has the form "pgha1-KEY-CHECKSUM". It is the secret of pgha.tls, and every password derives from it,
// so a joining host needs no other. A token is "SECRET.CHOICES.CHECKSUM". The checksums detect copy and paste errors.
const (
	secretPrefix   = "pgha1-"
	keyLength      = 26 // base32 characters, that is 130 bits
	checksumLength = 6

	tokenHint = "to print the token, run pgha-agent init on a host that is already set up"
)

func newSecret() string { return secretOf(rand.Text()[:keyLength]) }

func secretOf(key string) string {
	return secretPrefix + key + "-" + profile.Derive(key, "checksum")[:checksumLength]
}

func keyOf(secret string) string {
	key, _, _ := strings.Cut(strings.TrimPrefix(secret, secretPrefix), "-")
	return key
}

func isSecret(s string) bool {
	return len(keyOf(s)) == keyLength && isName(s) && s == secretOf(keyOf(s))
}

func encodeToken(secret string, c Choices) string {
	data, _ := json.Marshal(c) //nolint:errchkjson // its raw message has been parsed
	return signToken(secret, base64.RawURLEncoding.EncodeToString(data))
}

func signToken(secret, payload string) string {
	return secret + "." + payload + "." + profile.Derive(keyOf(secret), "choices "+payload)[:checksumLength]
}

// parseToken is the inverse of encodeToken, and validates the choices. Its error does not contain the token.
func parseToken(text string) (secret string, c Choices, _ error) {
	refuse := func(problem string) (string, Choices, error) {
		return "", Choices{}, flagError("token", "", problem, tokenHint)
	}
	fields := strings.Split(text, ".")
	if !strings.HasPrefix(text, secretPrefix) {
		return refuse("the value does not have the form " + secretPrefix + "SECRET-…")
	}
	if len(fields) != 3 || !isSecret(fields[0]) || signToken(fields[0], fields[1]) != text {
		return refuse("the checksum does not match, so the token is incomplete or mistyped")
	}
	data, err := base64.RawURLEncoding.DecodeString(fields[1])
	if err := checkFormat("the token", data); err != nil {
		return "", Choices{}, err
	}
	if err == nil {
		err = decodeStrictly(migrate.TokenChoices(data), &c)
	}
	if err != nil {
		return refuse("the token needs a newer version of pgha: " + err.Error())
	}
	if err := c.validate(); err != nil {
		return refuse("it has an invalid value: " + err.Error())
	}
	return fields[0], c, nil
}
