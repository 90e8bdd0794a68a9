package agentcmd

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/fencer"
	fencerd "github.com/pgha/pgha/internal/fencer/daemon"
)

// The PostgreSQL user can change the data directory, the state directory and often the configuration. Root therefore
// never opens, creates or runs anything that they name: a process that root starts changes its user first.

// account is the user that runs the agent, the fencer and PostgreSQL.
type account struct {
	*user.User
	uid, gid int
	groups   []int
}

func addUserFlag(cmd *cobra.Command, name *string) {
	cmd.Flags().StringVar(name, "user", "postgres", "the user to run as, if started by root")
}

func lookupAccount(name string) (account, error) {
	u, err := user.Lookup(name)
	if err != nil {
		return account{}, errhint.With(fmt.Errorf("could not find the user to run as: %w", err),
			"name the owner of the data directory with --user, or start pgha-agent as that user")
	}
	a := account{User: u}
	var uidErr, gidErr error
	a.uid, uidErr = strconv.Atoi(u.Uid)
	a.gid, gidErr = strconv.Atoi(u.Gid)
	if errors.Join(uidErr, gidErr) != nil || a.uid == 0 {
		return account{}, fmt.Errorf("invalid value %q for --user: PostgreSQL needs an unprivileged user", name)
	}
	a.groups = []int{a.gid}
	ids, _ := u.GroupIds() // without /etc/group the user has only its primary group
	for _, id := range ids {
		if n, err := strconv.Atoi(id); err == nil && n != a.gid {
			a.groups = append(a.groups, n)
		}
	}
	return a, nil
}

func (a account) assume() error {
	if err := fencer.SwitchUser(a.uid, a.gid, a.groups); err != nil {
		return fmt.Errorf("could not switch to user %s: %w", a.Username, err)
	}
	return errors.Join(os.Setenv("HOME", a.HomeDir), os.Setenv("USER", a.Username), os.Setenv("LOGNAME", a.Username))
}

// restrictPrivileges leaves this process with at most the fencer's capabilities, which only a fencer inherits. A
// process of root becomes the named user, with a cgroup of its own as under systemd's Delegate=.
func restrictPrivileges(name string) error {
	if os.Geteuid() != 0 {
		return fencer.WithholdCapabilities()
	}
	a, err := lookupAccount(name)
	if err != nil {
		return err
	}
	_ = fencerd.DelegateCgroup(a.uid, a.gid) // the fencer reports that it has no cgroup
	return a.assume()
}

// dropPrivileges is like restrictPrivileges for a process that starts no fencer.
func dropPrivileges(name string) error {
	if os.Geteuid() == 0 {
		a, err := lookupAccount(name)
		if err == nil {
			err = a.assume()
		}
		if err != nil {
			return err
		}
	}
	return fencer.DropCapabilities()
}

// withAccessHint adds a remedy to an error about a file that this process cannot read.
func withAccessHint(err error) error {
	if !errors.Is(err, os.ErrPermission) {
		return err
	}
	return errhint.With(err,
		"pgha-agent runs as %s, which must be able to read the file and enter its directories", currentUser())
}

func currentUser() string {
	id := strconv.Itoa(os.Geteuid())
	if u, err := user.LookupId(id); err == nil {
		return u.Username
	}
	return id
}
