package config

import (
	"fmt"
	"strconv"

	"github.com/pgha/pgha/internal/base/versions"
)

// postgresVersion reads pgha.postgres_version. It starts an upgrade, so a mistake rejects the configuration.
func (r *dynamicReader) postgresVersion(path string, v any) int {
	if v == nil {
		return 0
	}
	major, err := strconv.Atoi(textOf(v))
	if err != nil || major < versions.OldestPostgreSQL || major > 99 {
		r.reject(path, v, fmt.Sprintf("expected a major version of %d or later, such as 18", versions.OldestPostgreSQL))
		return 0
	}
	return major
}
