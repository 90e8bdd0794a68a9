package dcs

import (
	"maps"
	"slices"

	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/base/pgstate"
)

// encodeLogicalSlots encodes the descriptions of the leader's logical slots for the status key.
func encodeLogicalSlots(slots []pgstate.LogicalSlot) []byte {
	var all object
	for _, d := range slots {
		var o object
		o.put("database_id", uint64(d.DatabaseID))
		o.put("plugin", d.Plugin)
		o.putSome("two_phase", d.TwoPhase)
		o.putSome("failover", d.Failover)
		o.put("since", uint64(d.Since))
		all.put(d.Name, rawJSON(o.bytes()))
	}
	return all.bytes()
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
