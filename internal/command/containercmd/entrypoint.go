package containercmd

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/container"
)

const agentProgram = "pgha-agent"

// start prepares the container for the program that args selects, and returns that program.
func (im *image) start(args []string) (command, error) {
	args = withoutPatroni(args)
	if len(args) == 0 { // --entrypoint discards the default command
		args = []string{im.defaultConfig}
	}
	if startsPostgres(args) {
		declared, err := declaredSettings(args)
		if err != nil {
			return command{}, err
		}
		if declared != "" {
			im.env["PGHA_DECLARED"] = declared
		}
		args = []string{im.defaultConfig}
	}
	if other := otherProgram(args); other != nil {
		return command{other, im.env}, nil
	}
	// The next steps write to directories of the user postgres, whose links root must not follow.
	if im.uid == 0 {
		im.env["HOME"] = "/var/lib/postgresql"
		asPostgres := []string{"setpriv", "--reuid", "postgres", "--regid", "postgres", "--init-groups"}
		return command{slices.Concat(asPostgres, []string{agentProgram, EntrypointCommand}, args), im.env}, nil
	}

	var member *container.Member
	var err error
	if args[0] == "etcd" {
		member, err = im.prepareEtcd(cmp.Or(configArgument(args[1:]), im.defaultConfig))
	} else {
		member, err = im.prepareAgent(cmp.Or(configArgument(args), im.defaultConfig))
	}
	if err != nil {
		return command{}, err
	}
	return command{append([]string{agentProgram}, args...), member.Env}, nil
}

func (im *image) resolve(purpose container.Purpose, path string) (*container.Member, config.Given, error) {
	file, err := config.ReadGiven(path)
	if err != nil {
		return nil, file, err
	}
	member, err := container.Resolve(purpose, file, im.env, im.host)
	return member, file, err
}

func (im *image) prepareEtcd(path string) (*container.Member, error) {
	member, _, err := im.resolve(container.ForEtcd, path)
	if err != nil {
		return nil, err
	}
	im.warn(member.Warnings...)
	return member, im.save(member)
}

// prepareAgent makes all checks before it writes anything.
func (im *image) prepareAgent(path string) (*container.Member, error) {
	if err := im.checkUnusedFile(path); err != nil {
		return nil, err
	}
	member, file, err := im.resolve(container.ForAgent, path)
	if err != nil {
		return nil, err
	}
	if err := checkMember(member, file); err != nil {
		return nil, err
	}
	if err := im.checkVolume(member, file); err != nil {
		return nil, err
	}
	if err := im.checkRunDir(file); err != nil {
		return nil, err
	}
	im.warn(member.Warnings...)
	im.warn(ignoredVariables(member.Env, file)...)

	if err := im.save(member); err != nil {
		return nil, err
	}
	restrictPermissions(member)
	im.prepareRunDir(member)
	im.selectPrograms(member, file)
	im.explainNextSteps(member)
	return member, nil
}

func (im *image) warn(warnings ...string) {
	for _, text := range warnings {
		im.logf("WARNING", "%s", text)
	}
}

// checkUnusedFile refuses to use the image's own configuration while a file of Patroni is mounted.
func (im *image) checkUnusedFile(path string) error {
	i := slices.IndexFunc(im.patroniConfigs, exists)
	if i < 0 {
		return nil
	}
	used, _ := os.ReadFile(path) // a directory is the user's
	shipped, _ := os.ReadFile(im.shippedConfig)
	if len(used) == 0 || !bytes.Equal(used, shipped) {
		return nil
	}
	return fmt.Errorf("found %s, but the image's default configuration %s would be used: "+
		"mount your file at %[2]s, or pass its path as the container's command", im.patroniConfigs[i], path)
}

// generatedHostName matches the host name of a container without --hostname. It changes when that is recreated.
var generatedHostName = regexp.MustCompile(`^[0-9a-f]{12}$`)

func checkMember(m *container.Member, file config.Given) error {
	if m.SuperuserPassword == "" && !file.Has("postgresql.authentication.superuser") {
		problem := "no superuser password"
		if m.Env["POSTGRES_HOST_AUTH_METHOD"] != "" {
			problem = "POSTGRES_HOST_AUTH_METHOD is not supported, because members need a password for replication"
		}
		return fmt.Errorf("%s: set POSTGRES_PASSWORD or POSTGRES_PASSWORD_FILE for %s, to the same value on all members",
			problem, m.Superuser)
	}
	// Members find each other by host name.
	if m.Env["PGHA_EMBEDDED_ETCD_SEEDS"] != "" && generatedHostName.MatchString(m.Address) {
		return errors.New("a cluster member needs a stable address: start the container with --hostname, or set PGHA_ADDRESS")
	}
	return nil
}

// ignoredVariables returns a warning for each variable of the official image that has no effect.
func ignoredVariables(env container.Environment, file config.Given) (warnings []string) {
	ignored := []string{"POSTGRES_INITDB_WALDIR", "POSTGRES_HOST_AUTH_METHOD"}
	if filepath.Base(file.Text("postgresql.bin_name.initdb")) != "pgha-initdb" {
		ignored = append(ignored, "POSTGRES_INITDB_ARGS")
	}
	for _, name := range ignored {
		if env[name] != "" {
			warnings = append(warnings,
				name+" is ignored: mount a configuration file with the equivalent setting at /etc/pgha/pgha.yml")
		}
	}
	return warnings
}

// selectPrograms lets an image with two versions run existing data with that data's version, until it is upgraded.
func (im *image) selectPrograms(m *container.Member, file config.Given) {
	const setting = "postgresql.bin_dir"
	usesImage := strings.HasPrefix(file.Text(setting), im.programsDir+"/")
	if !usesImage || config.GivenByVariables(m.Env.List()).IsSet(setting) {
		return
	}
	programs := filepath.Join(im.programsDir, dataVersion(m.DataDir), "bin")
	if programs != file.Text(setting) && exists(filepath.Join(programs, "postgres")) {
		m.Env["PGHA_POSTGRESQL_BIN_DIR"] = programs
	}
}

// explainNextSteps helps the user of a single container.
func (im *image) explainNextSteps(m *container.Member) {
	if m.HasSeeds || m.HasExternalStore || m.Env["PGHA_EMBEDDED_ETCD_ENABLED"] == "false" {
		return
	}
	im.logf("INFO", "to connect: psql -h %s -U %s, with the password in POSTGRES_PASSWORD; "+
		"from outside, use the published port", m.Address, m.Superuser)
	var rename, secret string
	if generatedHostName.MatchString(m.Address) {
		rename = " (recreate this container with one too, on the same volume)"
	}
	if m.RandomSecret != "" {
		secret = "; because the password is weak, also set PGHA_CLUSTER_SECRET to the content of " +
			filepath.Join(m.SavedDir, container.RandomSecretFile)
	}
	im.logf("INFO", "for automatic failover, start two more containers of this image on the same network, each with "+
		"the same password, a unique --hostname%s, and PGHA_JOIN=%s%s", rename, m.Address, secret)
}
