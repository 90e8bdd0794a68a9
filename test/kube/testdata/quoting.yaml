# Strings that YAML parses as other types unless they are quoted.
scope: "1e3"
image: {repository: localhost:5000/pgha, tag: "15", pullSecrets: ["null"]}
credentials: {username: "on", superuser: "0", admin: "yes: {no}", standby: "'\"$(id)", restapi: "#"}
database: "off"
parameters: {log_line_prefix: "%m: [%p] ", search_path: "\"$user\", public"}
priorityClassName: "1"
podAnnotations: {example.com/scrape: "true"}
persistence: {storageClass: "0", subPath: "007", dataDirectory: "1.0", name: "null"}
roleLabel: {name: primary, primary: "true", replica: "false"}
nodeSelector: {example.com/fast: "yes"}
