package server

import (
	"sync"

	"github.com/pgha/pgha/internal/election"
)

// Progress tracks the progress of a job that copies data.
type Progress struct {
	Clock func() election.Instant
	mu    sync.Mutex
	Copied
}

// Copied is a snapshot of a Progress.
type Copied struct {
	Done, Total int64            // bytes
	Moved       election.Instant // time of the last progress
}

// Begin resets p for a new job.
func (p *Progress) Begin() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Copied = Copied{}
}

func (p *Progress) set(done, total int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if done != p.Done {
		p.Moved = p.Clock()
	}
	p.Done, p.Total = done, total
}

// Add records progress of n further bytes, which may be zero.
func (p *Progress) Add(n int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Done, p.Moved = p.Done+n, p.Clock()
}

// touch records progress that is not measured in bytes.
func (p *Progress) touch() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Moved = p.Clock()
}

// View returns the current progress.
func (p *Progress) View() Copied {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.Copied
}
