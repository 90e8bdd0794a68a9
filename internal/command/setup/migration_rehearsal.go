package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/command/lockstep"
	"github.com/pgha/pgha/internal/command/stack"
	"github.com/pgha/pgha/internal/hostfile"
)

const (
	// reportAfter is how long a host may be missing or late before the operator gets the reason.
	reportAfter = 10 * time.Second
	// leaderTimeout ends the rehearsal on a host that no longer reaches the first one.
	leaderTimeout = 30 * time.Second
)

// rehearsal is the run of "init --adopt" on one host, up to the start of the migration.
type rehearsal struct {
	command
	machine machine
	peers   *lockstep.Peers[migrationStatus]
	status  atomic.Pointer[migrationStatus]
	stop    func() // ends serving the status
}

// beginMigration rehearses and begins a migration. It returns false if this host has no part in one. It may read the token
// into o.
func beginMigration(ctx context.Context, o *Options, console Console) (handled bool, _ error) {
	former, running, err := findManager(ctx)
	if err != nil {
		return true, err
	}
	r := &rehearsal{stop: func() {}}
	defer func() { r.stop() }()
	if r.machine, err = inspectMachine(); err != nil {
		return true, err
	}
	if o.Token != "" {
		if err := complete(ctx, o, r.machine, console); err != nil {
			return true, err
		}
	}
	r.command = command{flags: *o, console: console}
	h, err := r.invitedHost(ctx)
	switch {
	case !running && (err != nil || h == nil || h.Address != h.WitnessHost):
		return false, nil
	case err != nil:
		return true, err
	case o.DryRun || o.NoStart:
		return true, errhint.With(errors.New("--dry-run and --no-start do not apply to a migration"), "to change nothing, use --check")
	case h == nil || h.IsFirst():
		return true, r.lead(ctx, former)
	}
	return true, r.follow(ctx, h, former)
}

// invitedHost returns this host as far as the token describes it, or nil without a token.
func (r *rehearsal) invitedHost(ctx context.Context) (*hostfile.Host, error) {
	if r.flags.Token == "" {
		return nil, nil //nolint:nilnil // the leader's host needs none
	}
	h, err := hostOfToken(r.flags)
	if err != nil {
		return nil, err
	}
	return h, setAddress(ctx, h, r.flags, r.machine)
}

func (r *rehearsal) serve(ctx context.Context, h *hostfile.Host, status migrationStatus) (err error) {
	r.status.Store(&status)
	if r.peers, err = migrationPeers(h); err != nil {
		return err
	}
	stop, err := r.peers.Serve(ctx, h.EtcdListen, func() migrationStatus { return *r.status.Load() })
	if err != nil {
		return errhint.With(err, "end any other run of pgha-agent init on this host")
	}
	r.stop = stop
	return nil
}

// lead runs on the leader's host, which collects the findings of all hosts, and asks the operator.
func (r *rehearsal) lead(ctx context.Context, former manager) error {
	s, err := surveyServer(ctx, former, r.flags, r.machine)
	if err != nil {
		return err
	}
	if leader := s.members[0]; leader.Role != "Leader" {
		return errhint.Flag("adopt", "", "this is a standby cluster", "replace only its daemons, as "+migrationPage+" describes")
	} else if s.server.Standby {
		return errhint.Flag("adopt", "", "this member is a standby", "begin on the leader "+leader.Member+", at "+leader.host())
	}
	p, err := s.planFirst(ctx, r.flags)
	if err != nil {
		return err
	}
	if err := r.serve(ctx, s.Host, migrationStatus{Proposal: p}); err != nil {
		return err
	}
	others := s.others()
	if len(others) > 0 {
		fmt.Fprint(r.instructions(), migrationInvitation(s.Host)+"\n")
		fmt.Fprintln(r.console.Err, "Waiting for the other hosts. The rehearsal changes nothing.")
	}
	plan := newMigrationPlan(s, r.flags)
	plan.add(s.Host.Address, s.findings)
	for i, status := range parallel.Map(others, func(address string) migrationStatus { return r.awaitFindings(ctx, address) }) {
		plan.add(others[i], status.Findings)
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if err := r.decide(plan); err != nil || r.flags.Check {
		r.cancel(ctx, others, err)
		return err
	}
	return r.commit(ctx, &s.migration)
}

func migrationInvitation(h *hostfile.Host) string {
	return tokenSteps("Run this on "+strings.Join(h.Hosts[1:], " and ")+".", " --adopt", h.Token())
}

// instructions returns the writer for text that is not the result of --output json.
func (c command) instructions() io.Writer {
	if c.flags.Format == "text" {
		return c.console.Out
	}
	return c.console.Err
}

// awaitFindings returns the status of a host once it has been inspected, or when ctx ends.
func (r *rehearsal) awaitFindings(ctx context.Context, address string) (status migrationStatus) {
	var err error
	next := time.Now().Add(6 * reportAfter) // the operator first has to type the command there
	_ = poll(ctx, func() bool {             // the caller checks ctx
		if status, err = r.peers.Get(ctx, address); err != nil && time.Now().After(next) {
			fmt.Fprintf(r.console.Err, "Still waiting for %s: %v\n", hostfile.HostPort(address, hostfile.MigrationPort), err)
			next = time.Now().Add(6 * reportAfter)
		}
		return status.Inspected
	})
	return status
}

// decide prints the plan, and returns nil if nothing prevents the migration.
func (r *rehearsal) decide(plan *migrationPlan) error {
	blocked := len(plan.Obstacles) > 0
	out, format := r.instructions(), "text"
	if blocked || r.flags.Check { // the plan is the result
		out, format = r.console.Out, r.flags.Format
	}
	if err := plan.print(out, format); err != nil {
		return err
	}
	switch {
	case blocked:
		return errhint.With(errors.New("the rehearsal has found obstacles; nothing was changed"),
			"remove them, and repeat the commands; with --token - on the leader's host, the token stays the same")
	case r.flags.Check:
		fmt.Fprintln(r.console.Err, "There is no obstacle, and nothing was changed. To migrate, omit --check.")
		return nil
	}
	return r.flags.confirm(r.console)
}

// cancel ends the rehearsal on the other hosts.
func (r *rehearsal) cancel(ctx context.Context, others []string, cause error) {
	status := migrationStatus{Progress: lockstep.Progress{Goal: lockstep.Cancel}}
	if cause != nil {
		status.Error = cause.Error()
	}
	r.status.Store(&status)
	_ = await(ctx, func(ctx context.Context) error { // a host also ends after leaderTimeout
		return require(!slices.ContainsFunc(others, func(address string) bool {
			_, err := r.peers.Get(ctx, address)
			return err == nil
		}), "a host still waits")
	})
}

// follow runs on the other hosts, which report to the first one, and begin when it does.
func (r *rehearsal) follow(ctx context.Context, h *hostfile.Host, former manager) error {
	if err := r.serve(ctx, h, migrationStatus{}); err != nil {
		return err
	}
	first, err := r.awaitFirst(ctx, h, func(s migrationStatus) bool { return s.Proposal != nil || s.Goal != lockstep.Rehearse })
	if err != nil {
		return err
	}
	var s *survey
	if first.Proposal != nil {
		s = r.inspect(ctx, former, first.Proposal)
		r.status.Store(&migrationStatus{Inspected: true, Findings: s.findings})
		fmt.Fprintf(r.console.Err, "Inspected this host. The result and the question are on %s.\n", h.Hosts[0])
		if first, err = r.awaitFirst(ctx, h, func(s migrationStatus) bool { return s.Goal != lockstep.Rehearse }); err != nil {
			return err
		}
	}
	switch {
	case first.Goal == lockstep.Cancel && first.Error == "":
		fmt.Fprintln(r.console.Err, "There is no obstacle, and nothing was changed.")
		return nil
	case first.Goal != lockstep.Migrate || s == nil || s.findings.Blocked():
		var own []error
		if s != nil {
			own = obstacleErrors(s.findings)
		}
		return errors.Join(append(own, fmt.Errorf("%s: %s", h.Hosts[0], cmp.Or(first.Error, "the migration has not begun")))...)
	}
	return r.commit(ctx, &s.migration)
}

func obstacleErrors(findings stack.Findings) (errs []error) {
	for _, f := range findings {
		if f.Kind == stack.Obstacle {
			errs = append(errs, errhint.With(errors.New(f.Text), "%s", f.Remedy))
		}
	}
	return errs
}

// inspect turns any failure into an obstacle, so that the first host lists it with the others.
func (r *rehearsal) inspect(ctx context.Context, former manager, p *proposal) *survey {
	o := r.flags
	o.ReplaceCertificate = p.ReplaceCertificate
	_, choices, _ := hostfile.ParseToken(p.Token) // planOther reports an invalid one
	o.Pooler = choices.Pooler
	s := &survey{machine: r.machine}
	if former.Name != "" {
		inspected, err := surveyServer(ctx, former, o, r.machine)
		if err != nil {
			s.findings.Check(err)
			return s
		}
		s = inspected
	}
	s.findings.Check(s.planOther(ctx, o, p))
	return s
}

func (r *rehearsal) awaitFirst(
	ctx context.Context, h *hostfile.Host, done func(migrationStatus) bool,
) (status migrationStatus, err error) {
	seen := time.Now()
	failure := poll(ctx, func() bool {
		if status, err = r.peers.Get(ctx, h.Hosts[0]); err == nil {
			seen = time.Now()
		}
		return err == nil && done(status) || time.Since(seen) > leaderTimeout
	})
	if err = cmp.Or(failure, err); err != nil {
		return status, errhint.With(fmt.Errorf("could not reach the leader's host, and nothing was changed: %w", err),
			"run pgha-agent init --adopt on %s first, and use the token that it prints\nopen port %d between the hosts",
			h.Hosts[0], hostfile.MigrationPort)
	}
	return status, nil
}

// commit hands the migration to its unit, and watches it.
func (r *rehearsal) commit(ctx context.Context, m *migration) error {
	m.Goal = lockstep.Migrate
	m.Proposal = r.status.Load().Proposal
	if err := m.save(); err != nil {
		return err
	}
	r.stop()
	return r.continueMigration(ctx, m)
}
