package dcs

import (
	"maps"
	"slices"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
)

type logicalSlotJSON struct {
	DatabaseID uint32      `json:"database_id"`
	Plugin     string      `json:"plugin"`
	TwoPhase   bool        `json:"two_phase,omitempty"`
	Failover   bool        `json:"failover,omitempty"`
	Since      pgstate.LSN `json:"since"`
}

func newLogicalSlotsJSON(slots []pgstate.LogicalSlot) map[string]logicalSlotJSON {
	byName := map[string]logicalSlotJSON{}
	for _, s := range slots {
		byName[s.Name] = logicalSlotJSON{
			DatabaseID: s.DatabaseID, Plugin: s.Plugin, TwoPhase: s.TwoPhase, Failover: s.Failover, Since: s.Since,
		}
	}
	return byName
}

// decodeLogicalSlots is the inverse of encodeLogicalSlots. It omits invalid names, which would become file names.
func decodeLogicalSlots(v any) (slots []pgstate.LogicalSlot) {
	all := asObject(v)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		o := asObject(all[name])
		database, _ := asUint(o["database_id"])
		if plugin := asString(o["plugin"]); plugin != "" && name != "" && name == pgstate.SlotName(name) {
			slots = append(slots, pgstate.LogicalSlot{
				Name: name, DatabaseID: uint32(database), Plugin: plugin, Since: asLSN(o["since"]),
				TwoPhase: pgoptions.Truthy(o["two_phase"]), Failover: pgoptions.Truthy(o["failover"]),
			})
		}
	}
	return slots
}
