package ownership

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"time"

	"github.com/pgha/pgha/internal/base/problem"
)

// A hand-written archive_command is the user's text, and does not pass the gate. The member checks its repository before
// PostgreSQL starts instead, and empties the command until it has a result.
//
// That must not stop a command whose repository pgha can never inspect, as with credentials that only permit writing. A
// failed check therefore counts only if an earlier one has found this cluster's ID with the same command. An empty file
// records that. It is renamed while the command is withheld, so that a restart of the agent does not release it.

const (
	// startTimeout is how long the check may delay the start of PostgreSQL. It continues in the background.
	startTimeout = 5 * time.Second

	ownedPrefix = "owned-"
	heldPrefix  = "held-"
)

// hold is the reason why a command may not run.
type hold struct {
	command string
	// obstacle is why the last check had no result. It is empty before that check, and if it has found another owner.
	obstacle string
}

func (h hold) problem(leads bool) problem.Problem {
	p := Codes().New(ArchivingWithheld, "this member does not use the WAL archive, because it could not check the owner "+
		"of the repository after its start: %s", h.obstacle).
		WithRemedy("make pgbackrest info work on this host, with the options of archive_command")
	if leads {
		return p.WithSeverity(problem.Critical)
	}
	return p
}

func (g *Guard) commandFile(prefix, command string) string {
	return g.gate.path(fmt.Sprintf("%s%.8x", prefix, sha256.Sum256([]byte(command))))
}

// checkBeforeStart decides on the command of the first configuration that this agent writes. Only pgBackRest shows the
// owner to such a check. A server that is already running has been checked, and must not wait.
func (g *Guard) checkBeforeStart(command string) {
	_, pgBackRest, _ := commandRepository{command: command}.split()
	id := g.identity()
	if !pgBackRest || g.opt.Tool() != nil || g.standby() || id.ID == "" || id.Withheld() {
		return
	}
	stopped := g.opt.Data.RequireStopped() == nil
	if stopped {
		_ = os.Rename(g.commandFile(ownedPrefix, command), g.commandFile(heldPrefix, command)) // it may not exist
	}
	if _, err := os.Lstat(g.commandFile(heldPrefix, command)); err == nil {
		g.held.Store(&hold{command: command})
	}
	if stopped {
		g.applied.Store(&decision{command, g.allows(command)})
		ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
		defer cancel()
		g.admitCommand(command, g.decide(ctx, nil, id))
	}
}

// admitCommand applies the verdict on the repository of a command, and reports whether its permission has changed. A
// repository that cannot be inspected keeps the permission that it has. A failure to write the file only weakens the
// check after the next start.
func (g *Guard) admitCommand(command string, v verdict) (changed bool) {
	owned, held := g.commandFile(ownedPrefix, command), g.commandFile(heldPrefix, command)
	var next *hold
	switch was := g.held.Load(); {
	case g.opt.Tool() != nil:
	case v.identity.ID != "" && v.identity.Owner != "":
		next = &hold{command: command}
		_ = os.Rename(owned, held)
	case v.exists || g.standby():
		_ = os.Rename(held, owned)
		if _, err := os.Lstat(owned); err != nil && v.owner != "" && v.owner == v.identity.ID {
			_ = os.WriteFile(owned, nil, 0o600)
		}
	case was == nil || was.command != command:
	case v.err != nil:
		next = &hold{command, v.err.Error()}
	case v.checked:
		next = &hold{command, "the stanza does not exist; its storage may not be mounted"}
	default: // the stored identity withholds the command, so nothing was inspected
		next = was
	}
	return (g.held.Swap(next) == nil) != (next == nil)
}
