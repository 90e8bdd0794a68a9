package sim

import (
	"bytes"
	"encoding/json"
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/election"
)

// settings is the simulated subset of the dynamic configuration.
type settings struct {
	TTL time.Duration
	election.SyncPolicy
	Failsafe, Pause, Standby bool
	Unclear                  bool `json:",omitempty"` // standby_cluster is ambiguous
}

func (s settings) encode() []byte {
	b, _ := json.Marshal(s) // numbers and booleans only
	return b
}

// settingsRead caches the last decoded value, which is read far more often than it changes.
type settingsRead struct {
	value []byte
	set   settings
	ok    bool
}

func (r *settingsRead) read(value []byte) (settings, bool) {
	if r.value == nil || !bytes.Equal(r.value, value) {
		var s settings
		err := json.Unmarshal(value, &s)
		r.value, r.set, r.ok = value, s, err == nil && s.TTL > 0
	}
	return r.set, r.ok
}

func (s settings) sync() election.SyncPolicy {
	if s.Standby {
		s.Mode = election.SyncOff
	}
	return s.SyncPolicy
}

// change edits the dynamic configuration as an operator would.
func (w *World) change(what string, edit func(*settings)) {
	if k, ok := w.store.get(dcs.KeyConfig); ok { // a leader may have removed standby_cluster
		if now, ok := new(settingsRead).read(k.Value); ok {
			w.wanted.Standby = now.Standby
		}
	}
	edit(&w.wanted)
	w.note(-1, "an operator changes the configuration: %s", what)
	w.store.write(dcs.PutConfig(w.wanted.encode()).Then)
}
