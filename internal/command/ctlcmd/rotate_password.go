package ctlcmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/credential"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/feature/passwords"
)

type rotateOptions struct{ file string }

func newRotatePasswordCmd(a *app) *cobra.Command {
	var restAPI bool
	var opt rotateOptions
	cmd := &cobra.Command{
		Use:   "rotate-password [CLUSTER] (ROLE | --restapi)",
		Short: "Replace the password of a role or of the REST API",
		Long: `Generate a new password for a declared role, the superuser, the replication or rewind role, or the
REST API. The members start to use it without a restart or a role change. The old password stops
working immediately. Open sessions of a declared role remain, and those of the other roles end.

The command prints where the password is stored: in files on the members, or in a Kubernetes Secret.
Rotating one of the members' own passwords requires pgha.tls.`,
		Example: `  pghactl rotate-password shop
  pghactl rotate-password replicator --force
  pghactl rotate-password --restapi --password-file new-password.txt`,
		RunE: func(cmd *cobra.Command, args []string) error {
			if restAPI {
				args = append(args, credential.RESTAPI)
			}
			if len(args) == 0 || len(args) > 2 {
				return errhint.With(usagef("rotate-password takes either one role or --restapi"),
					"for usage, run: %s --help", cmd.CommandPath())
			}
			last := len(args) - 1
			return a.onCluster(cmd.Context(), args[:last], args[last:], opt.run)
		},
	}
	cmd.Flags().BoolVar(&restAPI, "restapi", false, "rotate the password in restapi.authentication")
	cmd.Flags().StringVar(&opt.file, "password-file", "", "read the new password from this file, or - for standard input")
	return a.withForce(cmd)
}

func (opt *rotateOptions) run(ctx context.Context, s *session, c *cluster.State) (err error) {
	name := s.names[0]
	req, what := passwords.RotateRequest{Name: name}, "role "+name
	if name == credential.RESTAPI {
		what = "the REST API"
	}
	if req.Password, err = s.readPasswordFile(opt.file); err != nil {
		return err
	}
	if err := s.confirm("Replace the password of " + what + " in cluster " + c.Scope + "?"); err != nil {
		return err
	}
	result, err := passwords.RequestRotation(ctx, s.Client, c, req)
	if err != nil {
		return err
	}
	if err := s.result(result, "Rotated the password of %s\nNew password: %s", what, result.Location); err != nil {
		return err
	}
	if result.Setting != "" {
		s.env.infof("hint: it overrides %s; update that setting when convenient", result.Setting)
	}
	if len(result.Unconfirmed) > 0 {
		return errhint.With(fmt.Errorf("not all members have the new password: %s", strings.Join(result.Unconfirmed,
			"; ")),
			"they fetch it automatically; pghactl list reports a member that cannot")
	}
	return nil
}
