package repo

import (
	"fmt"
	"sync"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/postgres/wal"
)

func historyFileName(tl pgstate.Timeline) string { return fmt.Sprintf("%08X.history", uint32(tl)) }

// historyKey identifies one version of a history file.
type historyKey struct {
	repo     string
	timeline pgstate.Timeline
	archived int64 // Unix time
}

// historyCache holds parsed history files, which would otherwise cost one process each in every listing.
type historyCache struct{ parsed sync.Map }

// add adds a history file to c. It calls read unless the file is cached.
func (h *historyCache) add(c *Catalog, key historyKey, read func() ([]byte, error)) error {
	value, cached := h.parsed.Load(key)
	ancestors, _ := value.(pgstate.History)
	if !cached {
		text, err := read()
		if err == nil {
			ancestors, err = wal.ParseHistory(key.timeline, string(text))
		}
		if err != nil {
			return fmt.Errorf("could not read %s: %w", historyFileName(key.timeline), err)
		}
		h.parsed.Store(key, ancestors)
	}
	c.Histories[key.timeline] = History{ancestors, time.Unix(key.archived, 0).UTC()}
	return nil
}
