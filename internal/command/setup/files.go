package setup

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"text/template"
	"time"

	"github.com/rogpeppe/go-internal/diff"
	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/redact"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// templates has one template for each generated text file. Its name is that of the file, with the suffix .tmpl.
//
//go:embed templates
var templates embed.FS

// file is a file that init generates.
type file struct {
	path string
	// group is the user whose group may read the file. Without it, only root may, unless the file is public.
	group  string
	public bool
	// text is the content. If it is empty, host.files renders the template that has the name of the file.
	text string
	// secret hides the content from the difference that is printed.
	secret bool
}

// files returns all generated files of the host, in the order in which they must be written. This is the only list of
// them: init writes and repairs each entry, and a rotation replaces those that depend on the secret.
func (h *host) files() ([]file, error) {
	identity, err := h.identity()
	if err != nil {
		return nil, err
	}
	var certificate string
	if h.Pooler {
		if certificate, err = h.poolerCertificate(); err != nil {
			return nil, err
		}
	}
	lines := func(list ...string) string { return strings.Join(list, "\n") + "\n" }
	ownOptions, _ := readBackupOptionsFile() // once it exists, it is the operator's
	var files []file
	for _, entry := range []struct {
		needed bool
		file
	}{
		// The files of the pooler must not reveal the cluster secret, because it faces the clients.
		{h.Pooler, file{path: h.path("pooler/tls.pem"), group: poolerUser, text: certificate, secret: true}},
		{h.Pooler, file{path: h.path("pooler/password"), group: poolerUser, text: lines(h.password("pooler")), secret: true}},
		{len(h.Former) > 0, file{
			path: h.path("cluster.secret" + pki.FormerSuffix), group: "postgres", text: lines(h.Former...), secret: true,
		}},
		{true, file{path: h.caFile(), public: true, text: string(identity.BundlePEM()), secret: true}},
		// After the files above, because the agent begins to use a new secret as soon as it is written.
		{true, file{path: h.path("cluster.secret"), group: "postgres", text: lines(h.Secrets...), secret: true}},
		{len(h.BackupOptions) > 0, file{path: backupOptionsFile, group: "postgres", text: ownOptions, secret: true}},
		{true, file{path: h.configFile, group: "postgres"}},
		{!h.isWitness(), file{path: h.path("pooler.env")}}, // systemd reads it as root
		{h.VIP != "", file{path: h.path("vip/check"), public: true}},
		{h.VIP != "", file{path: h.path("vip/stop"), public: true}},
		{h.VIP != "", file{path: h.path("vip/keepalived.conf"), public: true}},
	} {
		if !entry.needed {
			continue
		}
		name := filepath.Base(entry.path)
		if entry.path == h.configFile { // --config can give it another name
			name = "pgha.yml"
		}
		if entry.text == "" {
			if entry.text, err = h.render(name); err != nil {
				return nil, err
			}
		}
		files = append(files, entry.file)
	}
	return files, nil
}

// poolerUser runs the proxy and the poolers.
const poolerUser = "pgha-pooler"

// render returns the result of a template. It can use the exported fields of host, and the values and functions below.
func (h *host) render(name string) (string, error) {
	data := struct {
		*host
		IsWitness          bool
		EtcdDir, LocalFile string
		ClientHosts        []string
		Ports              map[string]int
		Roles              map[string]string
	}{
		host: h, IsWitness: h.isWitness(), EtcdDir: etcdDir, LocalFile: config.LocalFile(h.configFile),
		ClientHosts: h.clientHosts(), Ports: ports(),
		Roles: map[string]string{
			"replication": adoptedReplicationRole, "rewind": adoptedRewindRole, "database": appDatabase,
		},
	}
	t, err := template.New(name+".tmpl").Option("missingkey=error").Funcs(template.FuncMap{
		"path": h.path, "password": h.password, "quote": strconv.Quote, "yaml": indentedYAML,
		"hostPort": hostPort, "endpoints": endpoints, "vrrp": vrrpOf,
		"join": func(separator string, list []string) string { return strings.Join(list, separator) },
	}).ParseFS(templates, "templates/"+name+".tmpl")
	var text strings.Builder
	if err == nil {
		err = t.Execute(&text, data)
	}
	return text.String(), err
}

// indentedYAML returns the JSON form of a value as a block of YAML, without a final newline.
func indentedYAML(columns int, value any) (string, error) {
	data, err := json.Marshal(value)
	var plain any
	if err == nil {
		err = yaml.Unmarshal(data, &plain) // unlike encoding/json, it keeps large integers
	}
	var text strings.Builder
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	err = errors.Join(err, encoder.Encode(plain), encoder.Close())
	indent := strings.Repeat(" ", columns)
	return indent + strings.ReplaceAll(strings.TrimSuffix(text.String(), "\n"), "\n", "\n"+indent), err
}

// loadConfig returns the agent's configuration, with the operator's own file. It does not read pgha.yml, which may be
// damaged.
func (h *host) loadConfig() (*config.Config, error) {
	text, err := h.render("pgha.yml")
	if err != nil {
		return nil, err
	}
	if _, err := readOwnFile(config.LocalFile(h.configFile)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	return config.ParseWithLocalFile(h.configFile, []byte(text))
}

func (h *host) identity() (*pki.Identity, error) {
	return pki.Load(pki.Options{Secret: strings.Join(h.Secrets, "\n")})
}

// renewBefore is the remaining lifetime below which the poolers' certificate is replaced.
const renewBefore = 365 * 24 * time.Hour

// poolerCertificate returns the poolers' certificate and key. One file holds both, so that they are replaced together.
// It keeps the present pair if that is equivalent to a new one, or is the operator's own.
func (h *host) poolerCertificate() (string, error) {
	cert, key, err := pki.IssueServer(h.Secrets[0], "pgha pooler", h.PoolerNames, h.Former...)
	if err != nil {
		return "", err
	}
	fresh, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return "", err
	}
	text, _ := readOwnFile(h.path("pooler/tls.pem")) // an unreadable file is replaced
	if present, err := tls.X509KeyPair(text, text); err == nil {
		a, b := present.Leaf, fresh.Leaf
		equivalent := bytes.Equal(a.AuthorityKeyId, b.AuthorityKeyId) && time.Until(a.NotAfter) > renewBefore &&
			fmt.Sprint(a.DNSNames, a.IPAddresses) == fmt.Sprint(b.DNSNames, b.IPAddresses)
		if equivalent || !strings.HasPrefix(a.Issuer.CommonName, pki.PoolerIssuerPrefix) {
			return string(text), nil
		}
	}
	return string(cert) + string(key), nil
}

// update is a generated file whose content on disk is missing or different.
type update struct {
	file
	present string
	// edited is set if init has not written the present content, and pending if an unfinished command has.
	edited, pending bool
}

// updates compares files with the disk, and records their checksums in h. It changes no file.
func (h *host) updates(files []file) (updates []update, _ error) {
	written := h.Checksums
	h.Checksums = map[string]string{}
	maps.Copy(h.Checksums, written)
	for _, f := range files {
		h.Checksums[f.path] = checksum(f.text)
		present, err := os.ReadFile(f.path)
		if err == nil && string(present) == f.text {
			continue
		}
		if err := f.checkDirectory(); err != nil {
			return nil, err
		}
		sum := checksum(string(present))
		pending := slices.Contains(h.Pending, sum)
		edited := len(present) > 0 && sum != written[f.path] && !pending
		updates = append(updates, update{file: f, present: string(present), edited: edited, pending: pending})
	}
	return updates, nil
}

func checksum(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

// change returns the change that writes the file. It keeps a copy of an edited one.
func (u update) change() change {
	if !u.edited {
		return change{"Wrote " + u.path + ".", u.write}
	}
	kept := file{path: u.path + ".edited", text: u.present}
	return change{"Wrote " + u.path + ". Your version is in " + kept.path + ".", func() error {
		return fsutil.Sequence(kept.write, u.write)
	}}
}

// difference returns a unified diff without passwords, or "" for a new or secret file.
func (u update) difference() string {
	if u.secret || u.present == "" {
		return ""
	}
	text := diff.Diff(u.path, []byte(u.present), u.path+" (generated)", []byte(u.text))
	_, text, _ = bytes.Cut(text, []byte("\n")) // the first line repeats the names
	return redact.File(string(text))
}

// checkEdit returns an error if writing u would discard an edit. With force, it does so only for the cluster secret,
// without which the member could be locked out.
func (h *host) checkEdit(u update, force bool) error {
	err := fmt.Errorf("%s is generated, but was edited", u.path)
	switch {
	case u.edited && u.path == h.path("cluster.secret"):
		return errhint.With(err, "to restore the secret of the token, move the file away and run pgha-agent init\n"+
			"to replace the secret, use pgha-agent rotate-token")
	case u.edited && !force:
		return errhint.With(err, "move your settings to %s or %s\nthen run pgha-agent init --force, which keeps a copy",
			config.LocalFile(h.configFile), h.path("pooler.local.env"))
	}
	return nil
}

// checkDirectory refuses a directory in which another user, such as postgres, could redirect root's write with a link.
func (f file) checkDirectory() error {
	dir, err := filepath.Abs(filepath.Dir(f.path))
	if err != nil || os.Geteuid() != 0 || onlyRootControls(dir) {
		return err
	}
	return errhint.With(
		fmt.Errorf("could not write %s: its path has a link, or a directory that other users than root can change", f.path),
		"make root the owner of %s and its parents, with mode 755", dir)
}

func (f file) write() error {
	dir := filepath.Dir(f.path)
	mode, group := os.FileMode(0o600), -1
	var err error
	if f.public {
		mode = 0o644
	} else if f.group != "" {
		mode = 0o640
		if group, err = lookupGroup(f.group); err != nil {
			return err
		}
	}
	finish := func(t *os.File) error { return errors.Join(t.Chown(-1, group), t.Chmod(mode), t.Sync()) }
	err = fsutil.Sequence(
		func() error { return makePublicDir(dir) },
		func() error { return fsutil.Replace(f.path, []byte(f.text), finish) },
		func() error { return fsutil.Sync(dir) },
	)
	if err != nil {
		return fmt.Errorf("could not write %s: %w", f.path, err)
	}
	return nil
}

// lookupGroup returns the primary group of a user, or -1 if the caller is not root and files keep the caller's group.
func lookupGroup(name string) (int, error) {
	if os.Geteuid() != 0 {
		return -1, nil
	}
	u, err := user.Lookup(name)
	if err != nil {
		return 0, errhint.With(fmt.Errorf("could not find the user %s: %w", name, err),
			"install the package pgha, or run: useradd --system --user-group %s", name)
	}
	return strconv.Atoi(u.Gid)
}

// onlyRootControls reports whether all existing parts of a path are directories that only root can change. Another user
// could otherwise redirect root's changes with a link.
func onlyRootControls(dir string) bool {
	var stat syscall.Stat_t
	if syscall.Lstat(dir, &stat) == nil && (stat.Uid != 0 || stat.Mode&0o022 != 0) { // a link has all permissions
		return false
	}
	parent := filepath.Dir(dir)
	// In a sticky directory of root, such as /tmp, other users cannot replace an existing entry of root.
	if stat.Mode != 0 && syscall.Lstat(parent, &stat) == nil && stat.Uid == 0 && stat.Mode&syscall.S_ISVTX != 0 {
		parent = filepath.Dir(parent)
	}
	return dir == "/" || onlyRootControls(parent)
}

// makePublicDir is like os.MkdirAll but overrides a strict umask, which would lock the services out.
func makePublicDir(dir string) error {
	if exists(dir) {
		return nil
	}
	if err := makePublicDir(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	return os.Chmod(dir, 0o755) //nolint:gosec // each file has its own permissions
}

// readOwnFile refuses a file of another user, such as postgres, who could otherwise control what root sets up.
func readOwnFile(path string) ([]byte, error) {
	info, err := os.Lstat(path)
	if err != nil {
		return nil, errhint.With(fmt.Errorf("could not read the configuration: %w", err), "run this command as root")
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); !ok || int(stat.Uid) != os.Geteuid() || !info.Mode().IsRegular() {
		return nil, flagError("config", path, "it already exists, and is not a regular file of the current user",
			"run this command as root, and make root:postgres the owner of the file")
	}
	return os.ReadFile(path)
}

// readPostgresFile reads a small file in a directory of the user postgres. It refuses the file of another user, which
// postgres could otherwise have root read through a link.
func readPostgresFile(path string) ([]byte, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK|syscall.O_NOCTTY, 0) // it may be a pipe or a device
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // it is only read
	var stat syscall.Stat_t
	owner, err := proc.Unprivileged()
	if err != nil || syscall.Fstat(int(f.Fd()), &stat) != nil || stat.Mode&syscall.S_IFMT != syscall.S_IFREG ||
		owner != nil && stat.Uid != owner.Uid {
		return nil, fmt.Errorf("%s is not a regular file of the user postgres", path)
	}
	return io.ReadAll(io.LimitReader(f, fsutil.SmallFileMax))
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func hasFiles(dir string) bool {
	entries, _ := os.ReadDir(dir) // the agent creates a missing directory and reports an unreadable one
	return slices.ContainsFunc(entries, func(e os.DirEntry) bool { return e.Name() != "lost+found" })
}
