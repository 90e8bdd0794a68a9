# Roles and databases. Apply this file with `pghactl apply -f FILE`, or continuously with pgha.declaration.
# Keep it in a subdirectory of /etc/pgha: pghactl finds the member's file only if that is the only one there.
roles:
  # The password and the connection strings are written to STATE_DIR/credentials/shop.
  - name: shop
    password: generate
  - name: report
    password: generate
    in: [pg_read_all_data]
    databases: [shop]
    connection_limit: 10

databases:
  - name: shop
    owner: shop
    extensions: [pg_trgm]
    # Runs once, as the owner. This can also be the name of a file, such as shop.sql.
    init_sql: |
      CREATE TABLE items (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text NOT NULL);
