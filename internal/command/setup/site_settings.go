package setup

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/jsondoc"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/hostfile"
)

// siteSlotPatch returns the patch that adds the slot for another site to settings.
func siteSlotPatch(h *hostfile.Host, settings config.Dynamic) map[string]any {
	written, _ := jsondoc.Object(settings.Raw) // it has been parsed
	key := "slots"
	for _, alias := range []string{"permanent_slots", "permanent_replication_slots"} { // each overrides those before it
		if written[alias] != nil {
			key = alias
		}
	}
	return map[string]any{key: map[string]any{
		h.SiteSlot(): map[string]any{"type": "physical", "cluster_type": config.SiteSlotType},
	}}
}

// siteSlotChanges returns the change that declares the slot at the first site, unless that has it.
func siteSlotChanges(source *hostfile.Host, settings config.Dynamic) []change {
	if settings.HasSiteSlot(source.Cluster) {
		return nil
	}
	text := "Added the permanent slot " + source.SiteSlot() + " to the settings of the first site."
	return []change{{text, func(ctx context.Context) error {
		err := withCluster(source, func(c *admin.Client, _ dcs.Store) error {
			return patchSettings(ctx, c, siteSlotPatch(source, settings))
		})
		if err != nil {
			return fmt.Errorf("could not change the settings of the first site: %w", err)
		}
		return nil
	}}}
}

// setSiteSettings gives the first host of a second site the settings of the first site, whose servers it follows.
func setSiteSettings(h *hostfile.Host, source config.Dynamic, servers []string) error {
	settings, err := jsondoc.Object(source.Raw)
	if err != nil {
		return fmt.Errorf("could not read the settings of the first site: %w", err)
	}
	if source.SynchronousModeStrict && settings["synchronous_mode_strict"] != nil && h.Servers() == 1 {
		return errhint.Flag("hosts", h.Address, "the first site sets synchronous_mode_strict, so one server alone could not commit",
			"list at least two servers, or remove that setting at the first site")
	}
	// The first two keys are a request to the first site, and a record of its files.
	own := map[string]any{"restore": nil, "declared": nil}
	defaults, _ := h.NewSettings()["pgha"].(map[string]any)
	for _, key := range []string{"proxy", "vip", "dns_name"} {
		own[key] = defaults[key]
	}
	if source.Servers != 0 {
		own["servers"] = h.Servers()
	}
	if settings["pgha"] == nil { // a patch keeps the nulls of a new section
		settings["pgha"] = map[string]any{}
	}
	delete(settings, "pause")
	settings["standby_cluster"] = map[string]any{
		"host": strings.Join(servers, ","), "port": h.Port, "primary_slot_name": h.SiteSlot(),
	}
	config.MergePatch(settings, map[string]any{"pgha": own})
	config.MergePatch(settings, siteSlotPatch(h, source))
	h.Settings, err = json.Marshal(settings)
	return err
}
