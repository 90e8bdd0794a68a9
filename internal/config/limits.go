package config

import (
	"fmt"

	"github.com/pgha/pgha/internal/base/safetext"
	"github.com/pgha/pgha/internal/base/yamldoc"
)

// maxDynamicSize is in bytes. It equals the limit of a REST request, and is below that of etcd.
const maxDynamicSize = 1 << 20

// CheckLimits returns an error if a dynamic configuration in JSON is too large or too deep to be written.
func CheckLimits(raw []byte) error {
	switch {
	case len(raw) > maxDynamicSize:
		return fmt.Errorf("the dynamic configuration would have %d bytes, but the limit is %d MiB: remove settings",
			len(raw), maxDynamicSize>>20)
	case safetext.TooDeep(raw, yamldoc.MaxDepth):
		return fmt.Errorf("the dynamic configuration is nested more than %d levels deep", yamldoc.MaxDepth)
	}
	return nil
}
