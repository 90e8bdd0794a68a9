package config

import "cmp"

// IsMemberRole reports whether the members use a role themselves: as superuser, for replication or for pg_rewind.
func (c *Config) IsMemberRole(role string) bool {
	users := &c.PostgreSQL.Authentication
	superuser := cmp.Or(users.Superuser.Username, "postgres")
	return role == superuser || role == users.Replication.Username || role == cmp.Or(users.Rewind.Username, superuser)
}
