package agentcmd

import (
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/pgha/pgha/internal/base/errhint"
)

// explainRemovedFlag adds the upgrade step to the error for a flag that an earlier release had.
func explainRemovedFlag(cmd *cobra.Command, err error) error {
	unknown, ok := errors.AsType[*pflag.NotExistError](err)
	if !ok {
		return err
	}
	step := map[string]string{
		"init proxy":             "omit it: every server has the ports 5000 and 5001",
		"pooler session-address": "omit it, and connect programs that need a session, such as pg_dump, to the proxy",
		"pooler unguarded":       "omit it; for clients that keep state in their session, use --pool-mode session",
	}[cmd.Name()+" "+unknown.GetSpecifiedName()]
	if step == "" {
		return err
	}
	return errhint.With(err, "%s", step)
}
