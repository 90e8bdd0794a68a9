package setup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
)

// checkServer refuses a primary whose clients or backups would break, or that would become accessible to strangers. It
// joins all causes.
func checkServer(h *hostfile.Host, o Options, s *server) error {
	var errs []error
	if len(s.Errors) > 0 {
		errs = append(errs, errhint.With(fmt.Errorf("the server's configuration has errors:\n%s", strings.Join(s.Errors, "\n")),
			"correct them, and reload the server"))
	}
	if command := s.archiver(); command != "" && h.Backup != "" {
		errs = append(errs, errhint.Flag("backup", h.Backup, "it would replace the server's own WAL archiving ("+command+")",
			"omit --backup to keep that, or remove the setting and reload the server"))
	}
	if file := s.ownCertificate(); file != "" && !o.ReplaceCertificate {
		errs = append(errs, errhint.With(fmt.Errorf("the server has its own certificate, %s, which clients may verify", file),
			"to prepare without a restart, add --replace-certificate --no-start\n"+
				"then add %s to the clients' root certificates, and repeat without --no-start", h.CAFile()))
	}
	for _, c := range s.Clients {
		if !s.behindProxies && slices.Contains(h.Hosts, c.Address) {
			errs = append(errs, errhint.With(fmt.Errorf("the role %s is connected from %s, which pg_hba could not tell from a "+
				"client of that host's proxy", c.Role, c.Address),
				"connect it through localhost or the Unix socket; or, if it uses TLS and a password, run:\n"+
					"CREATE ROLE %s; GRANT %[1]s TO %q", clientsRole, c.Role))
		}
	}
	for _, line := range s.Ident {
		if strings.HasPrefix(line, "include") {
			errs = append(errs, ruleError(line, "refers to a file that other hosts lack", "copy its lines into pg_ident.conf"))
		}
	}
	for _, line := range s.HBA {
		errs = append(errs, s.checkRule(line))
	}
	return errors.Join(errs...)
}

func ruleError(line, problem, hint string) error {
	return errhint.With(fmt.Errorf("the rule %q %s", line, problem), "%s, and reload the server", hint)
}

func (s *server) checkRule(line string) error {
	r, ok := config.ParseHBARule(line)
	everybody := !r.Network.IsValid() || r.Network.Bits() == 0
	switch {
	case !ok || strings.Contains(","+r.Databases+","+r.Users, ",@"):
		return ruleError(line, "refers to a file that other hosts lack", "copy its content into pg_hba.conf")
	case r.Method == "cert" || slices.ContainsFunc(r.Options, isClientCertOption):
		return errhint.With(fmt.Errorf("the rule %q needs the server's own CA for client certificates", line),
			"remove the rule, or configure pgha manually, starting with pgha-agent --generate-config")
	case r.Method != "trust" && r.Method != "ident", r.OnlyThisHost(), s.listensEverywhere():
		return nil
	case everybody || s.listensOnlyLocally():
		return ruleError(line, "needs no password, and pgha would listen on more than "+s.ListenAddresses,
			"restrict its address or change its method")
	}
	return nil
}

func isClientCertOption(option string) bool { return strings.HasPrefix(option, "clientcert=") }

// checkConfigDir verifies that the handover can move postgresql.conf out of Debian's configuration directory.
func (s *server) checkConfigDir(ctx context.Context) error {
	if isDebianConfig(s.ConfigDir) && !postgresCanWrite(ctx, s.ConfigDir) {
		return errhint.With(errors.New("the user postgres cannot write to "+s.ConfigDir),
			"run: chown postgres: %s", s.ConfigDir)
	}
	return nil
}
