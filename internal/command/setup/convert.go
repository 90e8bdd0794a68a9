package setup

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/generated"
	"github.com/pgha/pgha/internal/migrate"
)

// keptSuffix marks the copy of a file as an earlier version had it.
const keptSuffix = ".before-upgrade"

// earlierFiles returns the files of a host that has no host.json because an earlier version has set it up.
func earlierFiles(configFile string) (migrate.HostFiles, bool) {
	read := func(name string) []byte {
		text, _ := readOwnFile(filepath.Join(filepath.Dir(configFile), name)) // most hosts lack some of the files
		return text
	}
	return migrate.ReadHost(read(filepath.Base(configFile)), read)
}

// checkAgentRestarted refuses while the agent of the earlier version runs. It does not read the local files, so the
// reload after the conversion would drop the operator's edits.
func checkAgentRestarted(ctx context.Context, configFile string) error {
	if _, earlier := earlierFiles(configFile); !earlier {
		return nil
	}
	pid, _ := run(ctx, "systemctl", "show", "--property=MainPID", "--value", "pgha-agent") // empty without systemd
	if program, _ := os.Readlink("/proc/" + pid + "/exe"); strings.HasSuffix(program, " (deleted)") {
		return errhint.With(errors.New("the agent of the earlier version is still running"),
			"check the configuration with pgha-agent --validate-config %s, then run systemctl restart pgha-agent", configFile)
	}
	return nil
}

// convertHost writes host.json on a host that an earlier version has set up, and moves the operator's edits of the
// generated files into the files that override them. The running services notice neither. The generated files then
// count as outdated, so the next command that writes files replaces them.
func convertHost(configFile string, progress io.Writer) error {
	h := &host{configFile: configFile}
	old, earlier := earlierFiles(configFile)
	if !earlier {
		return nil
	}
	unlock, err := h.lockDirectory()
	if err != nil {
		return err
	}
	defer unlock()
	if exists(h.path(generated.HostFile)) {
		return nil
	}
	if err := h.convert(old, progress); err != nil {
		return errhint.With(
			fmt.Errorf("could not convert the files that an earlier version of init has written: %s", err.Error()),
			"correct %s or %s, and repeat the command", configFile, config.LocalFile(configFile))
	}
	return nil
}

func (h *host) convert(old migrate.HostFiles, progress io.Writer) error {
	if err := h.readEarlier(old); err != nil {
		return err
	}
	if err := h.moveEdits(old, progress); err != nil {
		return err
	}
	if err := h.keepFilesWithoutOverride(progress); err != nil {
		return err
	}
	p, err := existingPlan(Options{}, h)
	if err != nil {
		return err
	}
	p.Hosts = h.Hosts
	p.Name, p.DataDir = h.Name, h.DataDir // the operator's own file may override them
	if h.VIPDevice == "" {
		p.VIP = "" // this host does not hold the address yet
	}
	if err := p.finish(); err != nil {
		return err
	}
	p.Checksums = map[string]string{}
	for _, path := range []string{
		h.configFile, h.path("pooler.env"), h.path("pooler/tls.pem"), h.path("vip/check"), h.path("vip/keepalived.conf"),
		h.path("cluster.secret"), h.path("cluster.secret" + pki.FormerSuffix), h.caFile(), h.path("pooler/password"),
	} {
		if text, err := os.ReadFile(path); err == nil {
			p.Checksums[path] = checksum(string(text))
		}
	}
	if err := p.save(); err != nil { // last, so that an interrupted conversion is repeated
		return err
	}
	fmt.Fprintf(progress, "Converted the setup of an earlier version to %s.\n", h.path(generated.HostFile))
	return nil
}

// readEarlier fills h from the files of an earlier version.
func (h *host) readEarlier(old migrate.HostFiles) error {
	c, err := h.readConfigured(old.Config)
	if err != nil {
		return err
	}
	secrets, _ := readOwnFile(h.path("cluster.secret")) // the next check reports a missing file
	// The operator may have chosen another password for the REST API.
	if err = h.rebuildSecrets("", c.RestAPI.Authentication.Password); err != nil && len(h.Secrets) > 0 {
		err = h.derivePasswords(h.Secrets[0])
	}
	if err != nil || len(bytes.Fields(secrets)) != len(h.Secrets) {
		return fmt.Errorf("%s must have only secrets from pgha-agent init: change back to the token's secret, "+
			"which is its part before the first dot", h.path("cluster.secret"))
	}
	h.rebuildChoices(c)
	description, err := old.Description()
	if err != nil {
		return err
	}
	h.Parameters = nil
	if err := json.Unmarshal(description, h); err != nil {
		return err
	}
	if settings, _, err := config.ParseDynamic(h.Settings); err == nil && len(h.Settings) > 0 {
		h.takeSettings(settings)
	}
	return h.validate()
}

// moveEdits adds the differences between the old files and the generated ones to the operator's own files.
func (h *host) moveEdits(old migrate.HostFiles, progress io.Writer) error {
	yml, ymlErr := h.render("pgha.yml")
	env, envErr := h.render("pooler.env")
	if err := cmp.Or(ymlErr, envErr); err != nil {
		return err
	}
	for _, f := range []struct {
		path    string
		text    []byte
		local   file
		convert func(local []byte) ([]byte, error)
	}{{
		h.configFile, old.Config,
		file{path: config.LocalFile(h.configFile), group: "postgres"},
		func(local []byte) ([]byte, error) { return old.LocalConfig([]byte(yml), local) },
	}, {
		h.path("pooler.env"), old.PoolerEnv,
		file{path: h.path("pooler.local.env")},
		func(local []byte) ([]byte, error) { return old.LocalPoolerEnv([]byte(env), local), nil },
	}} {
		local, err := readOwnFile(f.local.path)
		if err != nil && exists(f.local.path) {
			return err
		}
		next, err := f.convert(local)
		if err = cmp.Or(err, keepCopy(f.path, f.text)); err != nil {
			return err
		}
		if bytes.Equal(next, local) {
			continue
		}
		f.local.text = string(next)
		if err := keepCopy(f.local.path, local); err != nil {
			return err
		}
		if err := f.local.write(); err != nil {
			return err
		}
		fmt.Fprintf(progress, "Moved your changes of %s to %s.\n", f.path, f.local.path)
	}
	return nil
}

// keepFilesWithoutOverride saves the files that an operator may have edited, and that no local file can override.
func (h *host) keepFilesWithoutOverride(progress io.Writer) error {
	for _, path := range []string{h.path("vip/keepalived.conf"), h.path("vip/check"), h.caFile()} {
		text, err := readOwnFile(path)
		if err != nil { // most hosts have no virtual address
			continue
		}
		if err := keepCopy(path, text); err != nil {
			return err
		}
		fmt.Fprintf(progress, "Kept a copy of %s, with any changes of yours, as %s.\n", path, path+keptSuffix)
	}
	return nil
}

// keepCopy saves the content of a file, with the operator's comments, unless it is empty or has been saved.
func keepCopy(path string, text []byte) error {
	kept := file{path: path + keptSuffix, text: string(text)}
	if err := kept.checkDirectory(); err != nil || len(text) == 0 || exists(kept.path) {
		return err
	}
	return kept.write()
}
