package restapi

import (
	"context"
	"encoding/json"
	"net/http"
)

// CheckParametersPath is the endpoint that validates PostgreSQL parameters without applying them.
const CheckParametersPath = "/pgha/check-parameters"

// ParameterCheck is the body of a request to CheckParametersPath, and of its response.
type ParameterCheck struct {
	Parameters map[string]string `json:"parameters,omitempty"` // in the request: values by name
	Config     json.RawMessage   `json:"config,omitempty"`     // in the request: a proposed dynamic configuration
	// Rejected, in the response, has PostgreSQL's messages by name.
	Rejected map[string]string `json:"rejected,omitempty"`
	// Lockouts, in the response, describes how the pg_hba in Config would exclude the agent or replication.
	Lockouts []string `json:"lockouts,omitempty"`
	// Hidden, in the response, lists the changes in Config that would have no effect on this member.
	Hidden []HiddenSetting `json:"hidden,omitempty"`
}

// HiddenSetting is a cluster setting that a setting of the member overrides.
type HiddenSetting struct {
	Path   string `json:"path"`
	By     string `json:"by"`
	Remedy string `json:"remedy"`
}

// ConfigChecker evaluates a proposed dynamic configuration on this member.
type ConfigChecker interface {
	Lockouts(config []byte) []string
	Hidden(config []byte) []HiddenSetting
}

// MountParameterCheck serves CheckParametersPath with check, which returns the rejected parameters, and member. It
// must be called before Start.
func (s *Server) MountParameterCheck(
	check func(context.Context, map[string]string) (map[string]string, error), member ConfigChecker,
) {
	s.Mount(Route{
		Path:   CheckParametersPath,
		Change: Admin,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			var req ParameterCheck
			if r.Method != http.MethodPost || json.NewDecoder(r.Body).Decode(&req) != nil {
				s.writeError(w, http.StatusBadRequest, apiError{
					Code: "bad_request", Message: "expected a POST request with a JSON object",
					Hint: `for example {"parameters": {"work_mem": "64MB"}}`,
				})
				return
			}
			ctx, cancel := context.WithTimeout(r.Context(), queryTimeout)
			defer cancel()
			rejected, err := check(ctx, req.Parameters)
			if err != nil {
				s.writeError(w, http.StatusServiceUnavailable, apiError{Code: "check_failed", Message: err.Error()})
				return
			}
			result := ParameterCheck{Rejected: rejected}
			if len(req.Config) > 0 {
				result.Lockouts, result.Hidden = member.Lockouts(req.Config), member.Hidden(req.Config)
			}
			s.writeJSON(w, http.StatusOK, result)
		}),
	})
}
