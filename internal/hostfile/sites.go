package hostfile

import (
	"encoding/json"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/config"
)

// The two sites of a cluster have the same name, secret and repository. Each has its own etcd, and Choices.SiteID tells
// them apart.

const (
	// OtherSiteFile is the configuration with which pghactl reaches the other site. It is beside pgha.yml.
	OtherSiteFile = "other-site.yml"

	siteNamespace = "/site-"
	siteIDLength  = 8
)

// OtherSite locates the store of the cluster's other site. Its fields are those of Choices, and its JSON form is part of
// the token.
type OtherSite struct {
	SiteID string          `json:"site_id,omitempty"`
	Hosts  []string        `json:"hosts"`
	Etcd3  json.RawMessage `json:"etcd3,omitempty"`
}

// AsOtherSite returns the site of c as the other one stores it.
func (c Choices) AsOtherSite() *OtherSite {
	return &OtherSite{SiteID: c.SiteID, Hosts: c.Hosts, Etcd3: c.Etcd3}
}

// NewSiteID returns the ID of a site on the given hosts that follows source. It differs from the ID of source.
func NewSiteID(source *OtherSite, hosts []string) string {
	return Checksum(source.SiteID + " " + strings.Join(hosts, ","))[:siteIDLength]
}

// SiteIDOf is the inverse of Host.Namespace. It returns "" for the namespace of a first site.
func SiteIDOf(namespace string) string {
	if id, found := strings.CutPrefix(namespace, siteNamespace); found {
		return id
	}
	return ""
}

// SiteSlot returns the slot through which the standby site streams from the writable one. It is the default of
// "pghactl demote-cluster --promote", so the same entry in slots serves both directions.
func (c Choices) SiteSlot() string { return pgstate.SlotName(c.Cluster) }

// Namespace returns the prefix of the cluster's keys. In an external etcd, it differs from that of the former manager,
// whose keys remain for going back. It also differs between two sites, so that an agent or a client that reaches the
// wrong etcd finds no cluster.
func (c Choices) Namespace() string {
	switch {
	case c.SiteID != "":
		return siteNamespace + c.SiteID
	case c.HasExternalEtcd():
		return "/pgha-init"
	}
	return config.Default().Namespace
}

// AtOtherSite returns a copy of h whose requests go to the other site, which must be set.
func (h *Host) AtOtherSite() *Host {
	other := h.Clone()
	other.SiteID = h.OtherSite.SiteID
	other.Hosts = h.OtherSite.Hosts
	other.Etcd3 = h.OtherSite.Etcd3
	other.OtherSite = h.AsOtherSite()
	other.WitnessHost = ""
	other.Members = nil
	return other
}

func (s *OtherSite) isValid() bool { return isHex(s.SiteID) && ValidateHosts(s.Hosts) == nil }
