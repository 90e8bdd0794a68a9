package agent

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

// idle is member a, of which nothing runs. It has no store, no server and no fencer, and no peers unless the options say so.
func idle(t *testing.T, o Options) *Agent {
	t.Helper()
	if o.Config == nil {
		o.Config = &config.Config{Name: "a"}
	}
	if o.Log == nil {
		o.Log = zap.NewNop()
	}
	if o.Clock == nil {
		o.Clock = testClock()
	}
	a := assemble(t.Context(), o)
	a.facts.configure(o.Config, config.DefaultDynamic())
	return a
}

// testClock is a clock of the lease that goes with the one on the wall, and so stands still with it in a bubble (testing/synctest).
func testClock() func() election.Instant {
	begun := time.Now()
	return func() election.Instant { return 24*time.Hour + time.Since(begun) }
}

// untold are troubles that nobody is told of.
func untold() *troubles {
	return &troubles{log: zap.NewNop(), now: testClock(), why: new(journal), changed: func() {}}
}

// deeds are what fakes were asked to do, in order.
type deeds []string

func (d *deeds) did(format string, args ...any) { *d = append(*d, fmt.Sprintf(format, args...)) }

// done returns them, and forgets them.
func (d *deeds) done() string {
	defer func() { *d = nil }()
	return strings.Join(*d, ", ")
}

var errBroken = errors.New("broken")

// said is what `pghactl list` shows.
func (t *troubles) said() string { return strings.Join(t.add(nil), "; ") }
