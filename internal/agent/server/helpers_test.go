package server

import (
	"errors"

	"github.com/pgha/pgha/internal/agent/agenttest"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/member"
)

var errBroken = errors.New("broken")

// newFacts returns the facts of member a with the default configuration.
func newFacts() *Facts {
	f := &Facts{Facts: new(member.Facts), Clock: agenttest.Clock()}
	f.SetConfig(&config.Config{Name: "a"}, config.DefaultDynamic())
	return f
}

// noMetrics discards measurements.
type noMetrics struct{}

func (noMetrics) GuardRefused()          {}
func (noMetrics) DivergedWAL(int64, int) {}
