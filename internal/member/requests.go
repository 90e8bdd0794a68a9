package member

import "github.com/pgha/pgha/internal/election"

// The methods in this file are the changes to Facts that the agent may request.

// RequestStop starts an orderly shutdown that was requested at now.
func (f *Facts) RequestStop(now election.Instant) {
	f.stopping = true
	f.stopRequested = now
}

// InvalidateConfig has the server's configuration files written again.
func (f *Facts) InvalidateConfig() { f.AppliedConfig = 0 }

// RequestReload has the server's configuration files written again, and reloaded even if they are unchanged.
func (f *Facts) RequestReload() {
	f.AppliedConfig = 0
	f.unread = true
}

// InvalidateMemberKey has the member key written again.
func (f *Facts) InvalidateMemberKey() { f.keyStale = true }

// AddCommand queues an operator's command for the next decision.
func (f *Facts) AddCommand(c election.Command) { f.commands = append(f.commands, c) }

// ForgetResult discards the result of the last job of a kind, so that the next one starts without a backoff.
func (f *Facts) ForgetResult(kind election.JobKind) { f.Results = f.Results.Without(kind) }

// SetStopping starts or cancels a shutdown without recording a request.
func (f *Facts) SetStopping(stopping bool) { f.stopping = stopping }

// MarkUnread records that the server may not have loaded its configuration files.
func (f *Facts) MarkUnread() { f.unread = true }

// RecoverFreeze continues the freeze of the previous agent process.
func (f *Facts) RecoverFreeze(z election.Freeze) { f.freeze = z }

// ConfirmNoVote records that no unknown vote of a previous agent process or data directory can still arrive.
func (f *Facts) ConfirmNoVote() { f.noVote = true }
