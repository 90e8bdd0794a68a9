package api

import (
	"encoding/json"
	"time"
)

// CheckParametersPath is the endpoint that validates PostgreSQL parameters without applying them.
const CheckParametersPath = "/pgha/check-parameters"

// ParameterCheckTimeout limits the work for one request to CheckParametersPath.
const ParameterCheckTimeout = 10 * time.Second

// ParameterCheck is the body of a request to CheckParametersPath, and of its response.
type ParameterCheck struct {
	Parameters map[string]string `json:"parameters,omitempty"` // in the request: values by name
	Config     json.RawMessage   `json:"config,omitempty"`     // in the request: a proposed dynamic configuration
	// Rejected, in the response, has PostgreSQL's messages by name.
	Rejected map[string]string `json:"rejected,omitempty"`
	// Lockouts, in the response, describes how the pg_hba in Config would exclude the agent or replication.
	Lockouts []string `json:"lockouts,omitempty"`
	// CheckRules requests that PostgreSQL judge the pg_hba and pg_ident in Config, and confirms that in the response.
	CheckRules bool `json:"check_rules,omitempty"`
	// RejectedRules, in the response, describes the lines that it rejects.
	RejectedRules []string `json:"rejected_rules,omitempty"`
	// Hidden, in the response, lists the changes in Config that would have no effect on this member.
	Hidden []HiddenSetting `json:"hidden,omitempty"`
}

// HiddenSetting is a cluster setting that a setting of the member overrides.
type HiddenSetting struct {
	Path   string `json:"path"`
	By     string `json:"by"`
	Remedy string `json:"remedy"`
}
