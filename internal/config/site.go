package config

import (
	"slices"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// SiteSlotType is the cluster_type of the slot between two sites. At the standby site, it would have no consumer.
const SiteSlotType = "primary"

// HasSiteSlot reports whether the settings of the cluster named scope declare the slot for a second site.
func (d Dynamic) HasSiteSlot(scope string) bool {
	return slices.Contains(d.Slots, Slot{Name: pgstate.SlotName(scope), ClusterType: SiteSlotType})
}
