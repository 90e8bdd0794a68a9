package services

import (
	"cmp"
	"context"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// FailedStatus precedes the error that a service sets as its status in systemd before it exits. The agent has no
// access to the journal.
const FailedStatus = "failed: "

const (
	queryTimeout = 5 * time.Second
	// systemd changes unitsDir when any unit starts or stops. A query costs more than an idle agent, so it is made only
	// within settleTime of such a change, during a restart loop, and once per idleInterval.
	unitsDir     = "/run/systemd/units"
	settleTime   = 8 * time.Second
	idleInterval = time.Minute
	// stopTolerance is how long a unit may be inactive between a stop and a start.
	stopTolerance = 3 * time.Second
	// A restart loop has at least loopRestarts automatic restarts, each within loopGap of the previous one.
	loopRestarts = 3
	loopGap      = time.Minute
)

// watchUnits reports the units of this host. It does nothing unless the agent itself runs in its unit.
func watchUnits(ctx context.Context, env feature.Env) error {
	_, err := os.Stat("/run/systemd/system") // see sd_booted(3)
	inUnit := err == nil && env.Settings().Config.Pgha.Etcd.ManagedBy == config.ManagedByService
	var modified, changed, queried time.Time
	var problems []problem.Problem
	history := units{}
	for range env.Every(ctx, feature.TickInterval, func() bool { return inUnit }) {
		if dir, err := os.Stat(unitsDir); err == nil && !dir.ModTime().Equal(modified) {
			modified, changed = dir.ModTime(), time.Now()
		}
		looping := slices.ContainsFunc(problems, func(p problem.Problem) bool { return p.Code == problem.ServiceFailing })
		if looping || time.Since(changed) < settleTime || time.Since(queried) > idleInterval {
			queried = time.Now()
			problems = history.observe(parseUnits(queryUnits(ctx, env.Log)), env.Member.State().Name, queried)
			env.Problems.Set("units", problems...)
		}
	}
	return nil
}

// queryUnits returns the output of systemctl show. It is empty after a failure, such as on a host without D-Bus.
func queryUnits(ctx context.Context, log *zap.Logger) string {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	args := []string{"show", "--property=Id,ActiveState,UnitFileState,Job,NRestarts,StatusText", string(problem.Agent)}
	for service := range effects() {
		args = append(args, string(service))
	}
	var output strings.Builder
	command := proc.Cmd{Name: "systemctl", Path: "systemctl", Args: args, Stdout: &output}
	_, _ = proc.Runner{Log: log}.Run(ctx, command) // Run logs the error
	return output.String()
}

// properties holds those of one unit. See org.freedesktop.systemd1(5).
type properties map[string]string

// settledIn reports whether the unit is in one of states, and no start or stop is queued.
func (p properties) settledIn(states ...string) bool {
	return slices.Contains(states, p["ActiveState"]) && p["Job"] == ""
}

func parseUnits(output string) map[problem.Service]properties {
	all := map[problem.Service]properties{}
	for block := range strings.SplitSeq(output, "\n\n") {
		unit := properties{}
		for line := range strings.SplitSeq(block, "\n") {
			name, value, _ := strings.Cut(line, "=")
			unit[name] = value
		}
		all[problem.Service(strings.TrimSuffix(unit["Id"], ".service"))] = unit
	}
	return all
}

// units holds what earlier queries have shown.
type units map[problem.Service]*unit

type unit struct {
	stoppedAt time.Time // zero unless the unit is stopped although it should run
	// restarts is systemd's count of automatic restarts, of which the last inLoop have followed each other closely.
	restarts, inLoop          int
	restartedAt, failingUntil time.Time
	lastError                 string
}

// observe records the result of a query, and returns the problems of the member's host.
func (us units) observe(current map[problem.Service]properties, member string, now time.Time) (all []problem.Problem) {
	if !current[problem.Agent].settledIn("active", "reloading") {
		return nil // the host may be booting or shutting down
	}
	for _, service := range slices.Sorted(maps.Keys(effects())) {
		u := cmp.Or(us[service], &unit{})
		us[service] = u
		u.update(current[service], now)
		var p problem.Problem
		switch failing := now.Before(u.failingUntil); {
		case !u.stoppedAt.IsZero() && now.Sub(u.stoppedAt) > stopTolerance:
			p = stopped(service, member)
		case failing && u.lastError != "":
			p = problem.New(problem.ServiceFailing, "%s keeps failing: %s", service, u.lastError)
		case failing:
			p = problem.New(problem.ServiceFailing, "%s keeps failing", service)
		default:
			continue
		}
		if p.Code == problem.ServiceFailing {
			p = p.WithRemedy("fix the error; for details, run on %s: journalctl -u %s -n 20", member, service)
		}
		all = append(all, p.About(service, "").WithEffect(effects()[service], member))
	}
	return all
}

func (u *unit) update(p properties, now time.Time) {
	restarts, _ := strconv.Atoi(p["NRestarts"]) // a socket has none
	switch gap := now.Sub(u.restartedAt); {
	case restarts == u.restarts:
	case restarts < u.restarts, gap > loopGap: // a manual start resets the count
		*u = unit{restarts: restarts, inLoop: min(restarts, 1), restartedAt: now}
	default:
		u.inLoop += restarts - u.restarts
		u.restarts, u.restartedAt = restarts, now
		if u.inLoop >= loopRestarts { // the loop has ended when a process clearly outlives its predecessor
			u.failingUntil = now.Add(gap + 2*feature.TickInterval)
		}
	}
	if text, ok := strings.CutPrefix(p["StatusText"], FailedStatus); ok { // each start clears it
		u.lastError = safetext.Truncate(safetext.Line(text), 300)
	}
	// The agent's unit starts the static ones. systemd does not restart a unit in the state "failed".
	expected := p["UnitFileState"] == "enabled" || p["UnitFileState"] == "static"
	if expected && p.settledIn("inactive", "failed") {
		u.stoppedAt = cmp.Or(u.stoppedAt, now)
	} else {
		u.stoppedAt = time.Time{}
	}
}
