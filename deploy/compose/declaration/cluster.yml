# Roles and databases, which the leader applies continuously (docs/how-to/roles-and-databases.md).
# After a change, run: docker compose -f deploy/compose/compose.yml exec a pghactl reload --force
#
# roles:     [{name: shop, password: generate}]
# databases: [{name: shop, owner: shop, extensions: [pg_trgm]}]
