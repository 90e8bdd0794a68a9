package setup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/migrate"
)

// This file writes host.json on a host that an earlier version has set up.

// keptSuffix marks the copy of a file as an earlier version had it.
const keptSuffix = ".before-upgrade"

// checkAgentRestarted refuses while the agent of the earlier version runs. It does not read the local files, so the
// reload after the conversion would drop the operator's edits.
func checkAgentRestarted(ctx context.Context, configFile string) error {
	if _, earlier := hostdir.EarlierFiles(configFile); !earlier {
		return nil
	}
	pid, _ := run(ctx, "systemctl", "show", "--property=MainPID", "--value", "pgha-agent") // empty without systemd
	if program, _ := os.Readlink("/proc/" + pid + "/exe"); strings.HasSuffix(program, " (deleted)") {
		return errhint.With(errors.New("the agent of the earlier version is still running"),
			"check the configuration with pgha-agent --validate-config %s, then run systemctl restart pgha-agent", configFile)
	}
	return nil
}

// loadServer is hostdir.Dir.LoadServer, after any conversion.
func loadServer(configFile, manual string) (*hostfile.Host, *hostdir.Dir, error) {
	if err := convertHost(configFile, io.Discard); err != nil {
		return nil, nil, err
	}
	dir := hostdir.Of(configFile)
	h, err := dir.LoadServer(manual)
	return h, dir, err
}

// convertHost writes host.json on a host that an earlier version has set up, and moves the operator's edits of the
// generated files into the files that override them. The running services notice neither. The generated files then
// count as outdated, so the next command that writes files replaces them.
func convertHost(configFile string, progress io.Writer) error {
	h := &hostfile.Host{ConfigFile: configFile}
	old, earlier := hostdir.EarlierFiles(configFile)
	if !earlier {
		return nil
	}
	unlock, err := hostdir.Of(configFile).Lock()
	if err != nil {
		return err
	}
	defer unlock()
	if hostdir.Exists(h.Path(hostfile.Name)) {
		return nil
	}
	if err := convert(h, old, progress); err != nil {
		return errhint.With(
			fmt.Errorf("could not convert the files that an earlier version of init has written: %s", err.Error()),
			"correct %s or %s, and repeat the command", configFile, config.LocalFile(configFile))
	}
	return nil
}

func convert(h *hostfile.Host, old migrate.HostFiles, progress io.Writer) error {
	if err := readEarlier(h, old); err != nil {
		return err
	}
	if err := moveEdits(h, old, progress); err != nil {
		return err
	}
	if err := keepFilesWithoutOverride(h, progress); err != nil {
		return err
	}
	member, err := observeMember(h)
	if err != nil {
		return err
	}
	member.takeAccess(h)
	member.takeSettings(h)
	if h.VIPDevice == "" {
		h.VIP = "" // this host does not hold the address yet
	}
	if _, err := derive(h); err != nil {
		return err
	}
	h.Checksums = map[string]string{}
	for _, path := range []string{
		h.ConfigFile, h.Path("pooler.env"), h.PoolerCertificateFile(), h.Path("vip/check"), h.Path("vip/keepalived.conf"),
		h.Path("cluster.secret"), h.Path("cluster.secret" + pki.FormerSuffix), h.CAFile(), h.Path("pooler/password"),
	} {
		if text, err := os.ReadFile(path); err == nil {
			h.Checksums[path] = hostfile.Checksum(string(text))
		}
	}
	if err := hostdir.Write(h.Document()); err != nil { // last, so that an interrupted conversion is repeated
		return err
	}
	fmt.Fprintf(progress, "Converted the setup of an earlier version to %s.\n", h.Path(hostfile.Name))
	return nil
}

// readEarlier fills h from the files of an earlier version.
func readEarlier(h *hostfile.Host, old migrate.HostFiles) error {
	c, err := readConfigured(h, old.Config)
	if err != nil {
		return err
	}
	secrets, _ := hostdir.ReadOwnFile(h.Path("cluster.secret")) // the next check reports a missing file
	// The operator may have chosen another password for the REST API.
	if err = rebuildSecrets(h, "", c.RestAPI.Authentication.Password); err != nil && len(h.Secrets) > 0 {
		err = h.DerivePasswords(h.Secrets[0])
	}
	if err != nil || len(bytes.Fields(secrets)) != len(h.Secrets) {
		return fmt.Errorf("%s must have only secrets from pgha-agent init: change back to the token's secret, "+
			"which is its part before the first dot", h.Path("cluster.secret"))
	}
	rebuildChoices(h, c)
	description, err := old.Description()
	if err != nil {
		return err
	}
	h.Parameters = nil
	if err := json.Unmarshal(description, h); err != nil {
		return err
	}
	if settings, _, err := config.ParseDynamic(h.Settings); err == nil && len(h.Settings) > 0 {
		h.TakeSettings(settings)
	}
	return h.Validate()
}

// moveEdits adds the differences between the old files and the generated ones to the operator's own files.
func moveEdits(h *hostfile.Host, old migrate.HostFiles, progress io.Writer) error {
	yml, err := h.Render("pgha.yml")
	if err != nil {
		return err
	}
	env, err := h.Render("pooler.env")
	if err != nil {
		return err
	}
	for _, f := range []editedFile{{
		h.ConfigFile, old.Config,
		hostfile.File{Path: config.LocalFile(h.ConfigFile), Group: "postgres"},
		func(local []byte) ([]byte, error) { return old.LocalConfig([]byte(yml), local) },
	}, {
		h.Path("pooler.env"), old.PoolerEnv,
		hostfile.File{Path: h.Path("pooler.local.env")},
		func(local []byte) ([]byte, error) { return old.LocalPoolerEnv([]byte(env), local), nil },
	}} {
		if err := f.move(progress); err != nil {
			return err
		}
	}
	return nil
}

// editedFile is a file of an earlier version, whose edits now belong into local.
type editedFile struct {
	path  string
	text  []byte
	local hostfile.File
	// addEdits returns the new content of local for its present one.
	addEdits func(local []byte) ([]byte, error)
}

func (f editedFile) move(progress io.Writer) error {
	local, err := hostdir.ReadOwnFile(f.local.Path)
	if err != nil && hostdir.Exists(f.local.Path) {
		return err
	}
	next, err := f.addEdits(local)
	if err != nil {
		return err
	}
	if err := keepCopy(f.path, f.text); err != nil {
		return err
	}
	if bytes.Equal(next, local) {
		return nil
	}
	if err := keepCopy(f.local.Path, local); err != nil {
		return err
	}
	f.local.Text = string(next)
	if err := hostdir.Write(f.local); err != nil {
		return err
	}
	fmt.Fprintf(progress, "Moved your changes of %s to %s.\n", f.path, f.local.Path)
	return nil
}

// keepFilesWithoutOverride saves the files that an operator may have edited, and that no local file can override.
func keepFilesWithoutOverride(h *hostfile.Host, progress io.Writer) error {
	for _, path := range []string{h.Path("vip/keepalived.conf"), h.Path("vip/check"), h.CAFile()} {
		text, err := hostdir.ReadOwnFile(path)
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
	kept := hostfile.File{Path: path + keptSuffix, Text: string(text)}
	if err := hostdir.CheckDirectory(kept.Path); err != nil || len(text) == 0 || hostdir.Exists(kept.Path) {
		return err
	}
	return hostdir.Write(kept)
}
