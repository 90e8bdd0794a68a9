package member

import (
	"context"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/election"
)

// A command is pending until a job starts it, a rule refuses it, or its requester withdraws it. The lock makes these
// exclude each other, so the requester always receives the true outcome.

// WithdrawCommand refuses a pending command for the given reason. It returns false if the command has started or ended.
func (m *Member) WithdrawCommand(id uint64, why string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	defer m.Wake() // a standby no longer announces its restart
	return m.jobs.refuseCommand(id, why)
}

func (jr *jobRunner) commandIndex(id uint64) int {
	return slices.IndexFunc(jr.facts.commands, func(c election.Command) bool { return c.ID == id })
}

// refuseCommand ends a command unless it has started or ended, and reports whether it did.
func (jr *jobRunner) refuseCommand(id uint64, why string) bool {
	i := jr.commandIndex(id)
	if i < 0 || jr.facts.commands[i].Started {
		return false
	}
	jr.finishCommand(id, why)
	return true
}

// refuseObsolete refuses the commands that the rules no longer see.
func (jr *jobRunner) refuseObsolete(v *election.View) {
	for _, c := range v.Commands {
		if why := c.Obsolete(v); why != "" {
			jr.refuseCommand(c.ID, why)
		}
	}
}

// startCommand marks the command that a job serves as started; zero stands for none. A job calls it after its checks,
// and must change nothing if it returns an error.
func (jr *jobRunner) startCommand(id uint64) error {
	if id == 0 {
		return nil
	}
	i := jr.commandIndex(id)
	if i < 0 {
		return fmt.Errorf("the request was withdrawn or refused: %w", context.Canceled)
	}
	if why := jr.facts.commands[i].Obsolete(jr.now()); why != "" {
		jr.finishCommand(id, why)
		return fmt.Errorf("%s: %w", why, context.Canceled)
	}
	jr.facts.commands = slices.Clone(jr.facts.commands) // earlier views refer to the old slice
	jr.facts.commands[i].Started = true
	return nil
}

// finishCommand removes an operator's command and reports its outcome to the requester.
func (jr *jobRunner) finishCommand(id uint64, outcome string) {
	jr.facts.commands = slices.DeleteFunc(slices.Clone(jr.facts.commands), func(c election.Command) bool {
		return c.ID == id
	})
	jr.reporter.Reply(id, outcome)
}

// asRestart calls start, which starts a stopped server and thereby carries out a restart command in v, if there is one.
func (jr *jobRunner) asRestart(v *election.View, start func() error) error {
	i := slices.IndexFunc(v.Commands, func(c election.Command) bool { return c.Kind == election.CommandRestart })
	if i < 0 {
		return start()
	}
	id := v.Commands[i].ID
	if err := jr.startCommand(id); err != nil {
		return err // the next decision shows whether the server is to start without the command
	}
	err, outcome := start(), ""
	if err != nil {
		outcome = err.Error()
	}
	jr.finishCommand(id, outcome)
	return err
}
