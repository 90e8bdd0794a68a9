package kubernetes

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/pgha/pgha/internal/base/kubeapi"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/document"
)

// classify makes err match the errors of package dcs. It wraps dcs.ErrUnavailable only if the request certainly had no
// effect.
func classify(err error) error {
	if status, ok := errors.AsType[*kubeapi.StatusError](err); ok {
		return responseError{status}
	}
	if _, ok := errors.AsType[*kubeapi.UnsentError](err); ok {
		return fmt.Errorf("%w: %w", dcs.ErrUnavailable, err)
	}
	return err
}

type responseError struct{ *kubeapi.StatusError }

func (e responseError) Unwrap() error { return e.StatusError }

// Is classifies the response. A client error means that the request had no effect; a server error may follow a write.
func (e responseError) Is(target error) bool {
	switch target {
	case dcs.ErrUnavailable:
		return e.Code >= http.StatusBadRequest && e.Code < http.StatusInternalServerError &&
			e.Code != http.StatusRequestTimeout
	case document.ErrRefused:
		return e.Code != kubeapi.StatusNotForwarded && e.Is(dcs.ErrUnavailable)
	case dcs.ErrAuth:
		return e.Code == http.StatusUnauthorized || e.Code == http.StatusForbidden
	}
	return false
}
