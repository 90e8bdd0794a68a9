package containercmd

import (
	"cmp"
	"errors"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/container"
)

// Exec implements ExecCommand. It returns only if it fails.
func Exec(args []string) error {
	next, err := thisImage().client(args)
	if err != nil {
		return err
	}
	return next.exec()
}

// client returns a command with the settings that the entrypoint has given the agent. It writes nothing.
func (im *image) client(args []string) (command, error) {
	if len(args) == 0 {
		return command{}, errors.New("no program to run: use pgha-agent " + ExecCommand + " PROGRAM [ARGUMENTS]")
	}
	// The program reports an invalid file, unless its arguments name another.
	file, _ := config.ReadGiven(cmp.Or(im.env["PGHACTL_CONFIG_FILE"], im.defaultConfig))
	member, err := container.Resolve(container.ForClient, file, im.env, im.host)
	if err != nil {
		return command{}, err
	}
	return command{args, member.Env}, nil
}
