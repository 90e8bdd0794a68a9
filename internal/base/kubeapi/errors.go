package kubeapi

import (
	"errors"
	"fmt"
	"net/http"
)

// StatusNotForwarded is the status with which a gateway reports that it could not reach the API server.
const StatusNotForwarded = http.StatusFailedDependency

// StatusError is an error response of the API server.
type StatusError struct {
	Code    int
	Message string
}

func (e *StatusError) Error() string {
	if e.Code == http.StatusForbidden {
		return e.Message + " (if a permission is missing, grant it in the Role, or set the Helm value rbac.create=true)"
	}
	return fmt.Sprintf("%s (%d)", e.Message, e.Code)
}

// IsStatus reports whether err is a response with this HTTP status.
func IsStatus(err error, code int) bool {
	status, ok := errors.AsType[*StatusError](err)
	return ok && status.Code == code
}

// UnsentError is the failure of a request that had no connection, and therefore no effect.
type UnsentError struct{ Err error }

func (e *UnsentError) Error() string { return e.Err.Error() }

func (e *UnsentError) Unwrap() error { return e.Err }
