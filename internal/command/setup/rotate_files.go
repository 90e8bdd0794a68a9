package setup

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/pooler"
	"github.com/pgha/pgha/internal/feature/tokenrotation"
	"github.com/pgha/pgha/internal/postgres"
)

// This file is the helper that changes the files in /etc/pgha for a rotation. It runs as root for the user postgres,
// who must not be able to steer it. That user therefore provides only the step and a secret in the form of a token.
// All paths are fixed, and all other content comes from root's files.

const maxHelperRequest = 1 << 10

// ServeRotation reads one tokenrotation.Request, changes the files, and writes a tokenrotation.HelperReply.
func ServeRotation(in io.Reader, out io.Writer) error {
	var r tokenrotation.Request
	if json.NewDecoder(io.LimitReader(in, maxHelperRequest)).Decode(&r) != nil {
		return errors.New("could not decode the request")
	}
	var reply tokenrotation.HelperReply
	if err := basePlan(Options{Config: DefaultConfig}).rotateFiles(r); err != nil {
		reply = tokenrotation.HelperReply{Error: err.Error(), Hint: errhint.Of(err)}
	}
	return json.NewEncoder(out).Encode(reply)
}

func (p *plan) rotateFiles(r tokenrotation.Request) error {
	dir, err := os.Open(filepath.Dir(p.Config))
	if err != nil {
		return err
	}
	defer func() { _ = dir.Close() }() // it releases the lock
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX); err != nil {
		return fmt.Errorf("could not lock %s: %w", dir.Name(), err)
	}
	files, err := p.rotatedFiles(r)
	if err != nil {
		return err
	}
	for _, f := range files {
		if err := f.checkDirectory(); err != nil {
			return err
		}
		if old, _ := os.ReadFile(f.path); r.Step != tokenrotation.Check && string(old) != f.text {
			if err := f.write(); err != nil {
				return err
			}
		}
	}
	return nil
}

// rotatedFiles returns the files of a step, in the order in which they must be written.
func (p *plan) rotatedFiles(r tokenrotation.Request) (_ []file, err error) {
	if p.existing, err = readOwnFile(p.Config); err != nil {
		return nil, err
	}
	text, err := readOwnFile(p.SecretFile)
	if err != nil {
		return nil, err
	}
	secrets := strings.Fields(string(text))
	if _, fromInit := findToken(string(text)); !fromInit || len(secrets) == 0 {
		return nil, errhint.With(errors.New(p.SecretFile+" is not from pgha-agent init"), tokenrotation.ManualHint)
	}
	group, err := lookupGroup("postgres", "install the PostgreSQL server package")
	if err != nil {
		return nil, err
	}
	if r.Step == tokenrotation.Check {
		p.token = newToken()
		files, err := p.passwordFiles(group)
		if err != nil {
			return nil, err
		}
		return files, p.checkPoolerPassword()
	}
	var valid bool
	if p.token, valid = findToken(r.Secret); !valid || p.token.String() != r.Secret {
		return nil, errors.New("the secret does not have the form of a token")
	}
	others := slices.DeleteFunc(slices.Clone(secrets), func(s string) bool { return s == r.Secret })
	switch trusted, issues := len(others) < len(secrets), secrets[0] == r.Secret; {
	case r.Step == tokenrotation.Trust && !issues:
		return p.secretFiles(group, append(others, r.Secret))
	case r.Step == tokenrotation.Issue && trusted:
		return p.issuedFiles(group, secrets[0], append([]string{r.Secret}, others...))
	case r.Step == tokenrotation.Drop && issues:
		return p.secretFiles(group, []string{r.Secret})
	case r.Step == tokenrotation.Files && issues && len(others) == 0:
		return p.passwordFiles(group)
	}
	return nil, errors.New("the step does not follow the previous one")
}

// checkPoolerPassword refuses a rotation that would lock the poolers' clients out.
func (p *plan) checkPoolerPassword() error {
	for _, unit := range []string{"pgha-pooler", "pgha-pooler-read"} {
		if pooler.IgnoresPasswordFile("/run/"+unit, p.poolerFile("password")) {
			return errhint.With(fmt.Errorf("the running %s would not load a new password", unit),
				"on that host, run: systemctl restart pgha-pooler pgha-pooler-read")
		}
	}
	return nil
}

func (p *plan) formerFile() string { return p.SecretFile + pki.FormerSuffix }

// formerSecrets returns the secrets that rotations have replaced.
func (p *plan) formerSecrets() []string {
	text, _ := readOwnFile(p.formerFile()) // it exists only after a rotation
	return slices.Collect(strings.FieldsSeq(string(text)))
}

// formerFiles returns the file of the former secrets, if there are any.
func (p *plan) formerFiles(group int) []file {
	if len(p.Former) == 0 {
		return nil
	}
	return []file{{path: p.formerFile(), text: strings.Join(p.Former, "\n") + "\n", group: group, update: true}}
}

func (p *plan) secretFiles(group int, secrets []string) ([]file, error) {
	text := strings.Join(secrets, "\n") + "\n"
	identity, err := pki.Load(pki.Options{Secret: text})
	if err != nil {
		return nil, err
	}
	return []file{
		{path: p.CAFile, text: string(identity.BundlePEM()), group: group, public: true},
		{path: p.SecretFile, text: text, group: group},
	}, nil
}

// issuedFiles returns the files with which the first of secrets issues the certificates in place of previous.
func (p *plan) issuedFiles(group int, previous string, secrets []string) ([]file, error) {
	if p.Former = p.formerSecrets(); previous != secrets[0] && !slices.Contains(p.Former, previous) {
		p.Former = append(p.Former, previous)
	}
	files, err := p.secretFiles(group, secrets)
	if err != nil {
		return nil, err
	}
	path := p.poolerFile("tls.pem")
	if !exists(path) {
		return append(p.formerFiles(group), files...), nil
	}
	old, err := tls.LoadX509KeyPair(path, path)
	if err != nil {
		return nil, fmt.Errorf("could not read %s: %w", path, err)
	}
	if !strings.HasPrefix(old.Leaf.Issuer.CommonName, pki.PoolerIssuerPrefix) { // the operator's own certificate
		return append(p.formerFiles(group), files...), nil
	}
	names := old.Leaf.DNSNames
	for _, ip := range old.Leaf.IPAddresses {
		names = append(names, ip.String())
	}
	cert, key, err := pki.IssueServer(secrets[0], old.Leaf.Subject.CommonName, names, p.Former...)
	poolers, groupErr := lookupGroup("pgha-pooler", "install the pgha package")
	return slices.Concat(p.formerFiles(group), []file{{path: path, text: string(cert) + string(key), group: poolers}},
		files), errors.Join(err, groupErr)
}

// passwordFiles returns the configuration and the poolers' file with the passwords of p.token.
func (p *plan) passwordFiles(group int) ([]file, error) {
	c, err := config.Parse(p.Config, p.existing, nil)
	if err != nil {
		return nil, err
	}
	text := string(p.existing)
	for _, a := range tokenrotation.Accounts(c) {
		text = regexp.MustCompile(`(\bpassword: *)["']?`+regexp.QuoteMeta(a.Password)+`["']?([\s,}])`).
			ReplaceAllString(text, "${1}"+strconv.Quote(p.token.password(a.Label))+"${2}")
	}
	verifier, err := postgres.SCRAMVerifier(p.token.password(adminUser))
	if err != nil {
		return nil, err
	}
	// A new bootstrap from this file must not bring the old password back.
	text = regexp.MustCompile(`(ROLE admin [A-Z ]*PASSWORD '+)`+verifierPattern).
		ReplaceAllString(text, "${1}"+strings.ReplaceAll(verifier, "$", "$$"))
	stale := func(a tokenrotation.Account) bool { return a.Password != p.token.password(a.Label) }
	if c, err = config.Parse(p.Config, []byte(text), nil); err != nil ||
		slices.ContainsFunc(tokenrotation.Accounts(c), stale) || c.Pgha.Poolers.OnMembers && !c.Pgha.Poolers.Password.IsSet() {
		return nil, errhint.With(errors.New("could not replace the edited passwords in "+p.Config),
			`give each account its own password, in the form that init writes: password: "VALUE"`)
	}
	files := []file{{path: p.Config, text: text, group: group}}
	if !c.Pgha.Poolers.OnMembers {
		return files, nil
	}
	poolers, err := lookupGroup("pgha-pooler", "install the pgha package")
	return append(files,
		file{path: p.poolerFile("password"), text: p.token.password(tokenrotation.Pooler) + "\n", group: poolers}), err
}
