package member

import (
	"context"
	"errors"
	"maps"
	"testing"

	"github.com/pgha/pgha/internal/election"
)

// full is a server whose disk has no space for a copy.
type full struct{ Server }

func (full) CanClone(context.Context, *election.View, election.Clone) error {
	return errors.New("no space")
}

// asked keeps the answers to commands.
type asked struct {
	People
	answers map[uint64]string
}

func (a asked) Happened(string, string)          {}
func (a asked) Answer(id uint64, outcome string) { a.answers[id] = outcome }

// `pghactl reinit --force` calls the copy off that is being made. The end of that one is no answer to the request.
func TestACopyThatIsCalledOffEndsNoLaterRequest(t *testing.T) {
	m, _, _ := lone(t)
	told := asked{answers: map[uint64]string{}}
	m.server, m.people = full{}, told
	before := m.now()
	m.Commands = []election.Command{{ID: 4, Kind: election.CommandReinit}}
	if err := m.clone(t.Context(), before, election.Clone{Source: "b"}); err == nil || len(told.answers) != 0 || len(m.Commands) != 1 {
		t.Errorf("the request was ended by a copy that was begun before it: %v, %v", err, told.answers)
	}
	if err := m.clone(t.Context(), m.now(), election.Clone{Source: "b"}); err == nil || len(m.Commands) != 0 {
		t.Errorf("its own copy leaves the request open: %v", err)
	}
	if !maps.Equal(told.answers, map[uint64]string{4: "no space"}) {
		t.Errorf("answers %v", told.answers)
	}
}
