package feature

import (
	"sync"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/election"
)

// service is a registered Service, with the record of its periodic work. Its methods accept a nil receiver, because an
// Env is also used outside of services.
type service struct {
	Service
	host *Host

	mu   sync.Mutex
	task api.Task // zero until the service repeats work
}

// Tasks lists the services that repeat work, for pghactl why.
func (h *Host) Tasks() (tasks []api.Task) {
	for _, s := range h.services {
		s.update(func(t *api.Task) {
			if t.Name != "" {
				tasks = append(tasks, *t)
			}
		})
	}
	return tasks
}

func (s *service) update(change func(*api.Task)) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.task)
}

// list adds the service to Tasks. scope describes when its work runs, apart from LeaderOnly.
func (s *service) list(scope string) {
	s.update(func(t *api.Task) {
		t.Name = s.Name
		t.Scope = scope
		if s.LeaderOnly {
			t.Scope = "while the leader lease is valid"
		}
	})
}

func (s *service) started(at election.Instant) { s.update(func(t *api.Task) { t.StartedAt = at }) }

func (s *service) ended(failure string) { s.update(func(t *api.Task) { t.Failure = failure }) }
