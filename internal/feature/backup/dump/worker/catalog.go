package worker

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature/backup/dump"
)

const (
	manifestKey = "manifest.json"
	globalsKey  = "globals.sql.gz"
	timeLayout  = "20060102T150405Z"
)

var dumpKey = regexp.MustCompile(`^\d{8}T\d{6}Z-[0-9a-f]{8}/`)

// isDumpKey reports whether an object belongs to a dump. No other object is ever read or deleted.
func isDumpKey(key string) bool { return dumpKey.MatchString(key) }

// manifest is the content of manifest.json.
type manifest struct {
	Scope         string    `json:"scope"`
	SystemID      string    `json:"system_identifier"`
	ServerVersion string    `json:"server_version"`
	StartedAt     time.Time `json:"started_at"`
	FinishedAt    time.Time `json:"finished_at"`
	Files         []file    `json:"files"`
}

type file struct {
	Key      string `json:"key"`                // relative to the dump
	Database string `json:"database,omitempty"` // empty for the globals
	Bytes    int64  `json:"bytes"`
	SQLBytes int64  `json:"sql_bytes"`
	SHA256   string `json:"sha256"` // of the compressed bytes
}

// entry is a dump as found at the destination.
type entry struct {
	dump.Summary
	files   []file           // according to the manifest
	objects map[string]int64 // sizes by key relative to the dump
}

// ownerOf returns the suffix of the names of a cluster's dumps. It is part of the name because an interrupted dump has
// no manifest that could name its cluster.
func ownerOf(scope, systemID string) string {
	sum := sha256.Sum256([]byte(scope + "\x00" + systemID))
	return fmt.Sprintf("-%x", sum[:4])
}

// list returns all dumps, oldest first. It fails if a manifest cannot be read, so that a network error never makes a
// dump look damaged. found is called for each dump as soon as its status is known.
func list(ctx context.Context, store Store, found func(entry)) ([]entry, error) {
	sizes, err := store.List(ctx)
	if err != nil {
		return nil, err
	}
	objects := map[string]map[string]int64{}
	for key, size := range sizes {
		if name, rest, _ := strings.Cut(key, "/"); isDumpKey(key) {
			if objects[name] == nil {
				objects[name] = map[string]int64{}
			}
			objects[name][rest] = size
		}
	}
	var all []entry
	for _, name := range slices.Sorted(maps.Keys(objects)) {
		e := entry{Summary: dump.Summary{Name: name, Status: dump.Incomplete}, objects: objects[name]}
		e.StartedAt, _ = time.Parse(timeLayout, name[:len(timeLayout)])
		for _, size := range e.objects {
			e.Bytes += size
		}
		if _, ok := e.objects[manifestKey]; ok {
			text, err := readObject(ctx, store, name+"/"+manifestKey)
			if err != nil {
				return nil, fmt.Errorf("could not read the manifest of %s: %w", name, err)
			}
			e.applyManifest(text)
		}
		found(e)
		all = append(all, e)
	}
	return all, nil
}

func readObject(ctx context.Context, store Store, key string) ([]byte, error) {
	r, err := store.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	const limit = 16 << 20 // far above the size of a manifest
	text, err := io.ReadAll(io.LimitReader(r, limit))
	return text, errors.Join(err, r.Close())
}

func (e *entry) applyManifest(text []byte) {
	var m manifest
	if json.Unmarshal(text, &m) != nil || len(m.Files) == 0 {
		e.Status = dump.Damaged
		return
	}
	e.Status = dump.Complete
	e.Scope = m.Scope
	e.StartedAt = m.StartedAt
	e.FinishedAt = m.FinishedAt
	e.files = m.Files
	for _, f := range m.Files {
		if size, ok := e.objects[f.Key]; !ok || size != f.Bytes {
			e.Status = dump.Damaged
		}
		if f.Database != "" {
			e.Databases++
		}
		e.SQLBytes += f.SQLBytes
	}
}

// expired returns the dumps that retention removes after the dump named fresh was written. all is sorted oldest first.
// It fails if the guard rejects the removal.
func expired(all []entry, fresh string, keep int) ([]entry, error) {
	stored := make([]election.StoredDump, len(all))
	for i, e := range all {
		stored[i] = election.StoredDump{
			Name: e.Name, Own: strings.HasSuffix(e.Name, fresh[len(timeLayout):]),
			Finished: e.Status != dump.Incomplete, Intact: e.Status == dump.Complete,
		}
	}
	removal := election.DumpsToExpire(stored, fresh, keep)
	if why := election.ExpiryViolation(stored, fresh, keep, removal.Paths); why != "" {
		return nil, fmt.Errorf("the safety guard rejected rule %s; this is a bug in pgha, please report it: %s",
			removal.Rule, why)
	}
	return slices.DeleteFunc(slices.Clone(all),
		func(e entry) bool { return !slices.Contains(removal.Paths, e.Name) }), nil
}

// remove deletes a dump. The manifest goes first, so that an interruption leaves an incomplete dump.
func remove(ctx context.Context, store Store, name string, keys []string) error {
	for _, key := range slices.Concat([]string{manifestKey}, keys) {
		if err := store.Delete(ctx, name+"/"+key); err != nil {
			return fmt.Errorf("could not remove %s/%s: %w", name, key, err)
		}
	}
	return nil
}
