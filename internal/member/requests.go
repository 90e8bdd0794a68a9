package member

import "github.com/pgha/pgha/internal/election"

// The methods in this file are the changes to Facts that the agent may request. The caller holds the lock.

// RequestStop starts an orderly shutdown that was requested at now.
func (f *Facts) RequestStop(now election.Instant) { f.Stopping, f.StopRequested = true, now }

// InvalidateConfig has the server's configuration files written again.
func (f *Facts) InvalidateConfig() { f.AppliedConfig = 0 }

// RequestReload has the server's configuration files written again, and reloaded even if they are unchanged.
func (f *Facts) RequestReload() { f.AppliedConfig, f.Unread = 0, true }

// InvalidateMemberKey has the member key written again.
func (f *Facts) InvalidateMemberKey() { f.KeyStale = true }

// AddCommand queues an operator's command for the next decision.
func (f *Facts) AddCommand(c election.Command) { f.Commands = append(f.Commands, c) }

// ForgetResult discards the result of the last job of a kind, so that the next one starts without a backoff.
func (f *Facts) ForgetResult(kind election.JobKind) { f.Results = f.Results.Without(kind) }
