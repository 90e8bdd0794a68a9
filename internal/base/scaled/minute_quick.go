//go:build quickminutes

package scaled

import "time"

// Minute is shortened in test builds.
const Minute = 3 * time.Second //nolint:revive // it is one
