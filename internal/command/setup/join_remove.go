package setup

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/hostfile"
)

// expiryTimeout limits the wait for the key of a lost member, which expires after ttl.
const expiryTimeout = 5 * time.Minute

// confirmRemovals shows which members will be removed, and asks unless the flags or the address have decided. The answer
// comes from the terminal, because standard input may be the pipe with the token.
func confirmRemovals(c command, h *hostfile.Host, s seat) error {
	if len(s.lost) == 0 {
		return nil
	}
	console := c.console
	var names []string
	fmt.Fprintln(console.Err, "Plan:")
	for _, m := range s.lost {
		names = append(names, m.Name)
		fmt.Fprintf(console.Err, "  Remove %s from the cluster. It does not respond.\n",
			strings.TrimSuffix(m.Name+" ("+cmp.Or(m.Host, hostfile.HostOf(m.EtcdEndpoint))+")", " ()"))
	}
	role := "a standby"
	if h.IsWitness() {
		role = "a witness"
	} else if h.Voter {
		role += " and etcd voter"
	}
	fmt.Fprintf(console.Err, "  Make %s (%s) %s.\n", h.Name, h.Address, role)
	if !s.confirm || c.flags.Force {
		return nil
	}
	refusal := errhint.With(
		fmt.Errorf("--join: the removal of %s was not confirmed; nothing was changed", strings.Join(names, ", ")),
		"if the host is permanently lost, add --replace %s; otherwise start it first", strings.Join(names, ","))
	if !console.Interactive {
		terminal, err := os.Open("/dev/tty")
		if err != nil {
			return refusal
		}
		defer func() { _ = terminal.Close() }() // read-only
		console.In = terminal
	}
	if !console.agrees() {
		return refusal
	}
	return nil
}

// removals returns the changes with which h removes the lost members.
func removals(h *hostfile.Host, lost []admin.MemberInfo, progress io.Writer) (changes []change) {
	for _, m := range lost {
		changes = append(changes, change{"Removed " + m.Name + " from the cluster.", func(ctx context.Context) error {
			return withCluster(h, func(c *admin.Client, _ dcs.Store) error {
				err := remove(ctx, c, m.Name, progress)
				if err == nil && h.IsWitness() { // strict mode must last while a server replaces another
					_, err = c.Shrink(ctx)
				}
				return err
			})
		}})
	}
	return changes
}

// remove waits until the key of a lost member has expired, and then removes it.
func remove(ctx context.Context, c *admin.Client, name string, progress io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, expiryTimeout)
	defer cancel()
	start := time.Now()
	var next time.Duration // of the next progress message
	for {
		membership, err := c.Membership(ctx)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(membership.Members, func(m admin.MemberInfo) bool { return m.Name == name })
		if i < 0 && membership.Error == "" {
			return nil
		}
		if i >= 0 && (membership.Members[i].Role == "" || membership.Members[i].Responds()) {
			_, err := c.RemoveMember(ctx, name) // it refuses a member that has returned
			return err
		}
		if waited := time.Since(start); waited >= next {
			fmt.Fprintf(progress, "Waiting for the registration of %s to expire, which takes up to ttl (%.0f s so far)...\n",
				name, waited.Seconds())
			next += requestTimeout
		}
		if !wait.Sleep(ctx, time.Second) {
			return fmt.Errorf("could not remove %s: its agent is still registered, but this host cannot reach it", name)
		}
	}
}
