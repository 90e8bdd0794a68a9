package config

import (
	"fmt"
	"strconv"

	"github.com/pgha/pgha/internal/base/versions"
)

// keyPostgresVersion is the key below pgha in /config that declares the cluster's major version.
const keyPostgresVersion = "postgres_version"

// postgresVersion reads pgha.postgres_version. It starts an upgrade, so a mistake rejects the configuration.
func (r *dynamicReader) postgresVersion(v any) int {
	if v == nil {
		return 0
	}
	major, err := strconv.Atoi(textOf(v))
	if err != nil || major < versions.OldestPostgreSQL || major > 99 {
		r.fatal = append(r.fatal, Problem{
			Path: join(pghaSection, keyPostgresVersion), Value: describeAny(v),
			Want: fmt.Sprintf("expected a major version of %d or later, such as 18", versions.OldestPostgreSQL),
		})
		return 0
	}
	return major
}
