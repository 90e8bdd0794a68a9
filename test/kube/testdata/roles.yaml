roles:
  - {name: Shop_Owner, password: generate, createdb: true, connection_limit: 20}
  - {name: report, in: [pg_read_all_data], databases: [shop]}
  - {name: old, state: absent}
databases:
  - {name: shop, owner: Shop_Owner, extensions: [pg_trgm], init_sql: "CREATE TABLE t ();\n-- see schema.sql"}
roleSecrets: {name: "{role}.{cluster}.credentials.postgresql.acid.zalan.do"}
