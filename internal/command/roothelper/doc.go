// Package roothelper is all of pgha's code that the user postgres can cause to run as root.
//
// The agent cannot write its own configuration, but a rotation of the token must replace it. systemd therefore starts
// "pgha-agent token-helper" for each connection to /run/pgha-token.socket, which only postgres can open. The unit
// pgha-token@.service lets that process write only to /etc/pgha, and gives it no network.
//
// A request has at most 1 KiB, and provides only a step and a secret. The secret must have the form and the checksum of
// a cluster secret. These steps are allowed, and any other is refused:
//
//   - check: report whether a whole rotation would succeed. It writes nothing.
//   - trust: add the secret to the trusted ones.
//   - issue: make a trusted secret the one that issues certificates.
//   - drop: remove all secrets but the one that issues.
//   - files: derive the passwords from the only remaining secret.
//
// A step changes the secrets in host.json, and writes those of hostfile.Host.Files whose content depends on them. It
// keeps a copy of an edited file. The caller cannot choose a path, and all other content comes from host.json and
// pgha.local.yml, which must belong to root. The response contains no secret.
//
// The helper starts no program, and does not convert or rebuild host.json.
package roothelper
