package postgres

import (
	"context"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// MissingUntil returns the end of the newest segment between from and to that restore cannot fetch, or from if the
// archive has them all. Both positions are segment boundaries in the history of the running server. After an error,
// the result is to.
func (ar *Archive) MissingUntil(ctx context.Context, restore string, from, to pgstate.LSN) (pgstate.LSN, error) {
	o, err := ar.status.Observe(ctx)
	if err != nil {
		return to, err
	}
	p, err := ar.wal.positionOf(o)
	if err != nil {
		return to, err
	}
	r, err := ar.wal.readWAL(p.Timeline, p.History)
	if err != nil {
		return to, err
	}
	size := pgstate.LSN(r.SegmentSize())
	for to > from && ar.canRestore(ctx, restore, r.Files(uint64(to - size))[0]) {
		to -= size
	}
	return to, nil
}
