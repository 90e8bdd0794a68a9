// Command pgha-agent runs next to one PostgreSQL server and keeps it highly available.
//
//	pgha-agent CONFIG.yml          run the agent
//	pgha-agent init                write the configuration of this host
//	pgha-agent stand-in DIR        respond to health checks between two agents (started by the agent)
//	pgha-agent etcd CONFIG.yml     run a member of the embedded etcd
//	pgha-agent container ...       prepare a container and run the agent (the image's entrypoint)
//	pgha-agent pooler ...          run PgBouncer
//	pgha-agent addresses ...       update HAProxy's server addresses
package main

import (
	"os"

	"github.com/pgha/pgha/internal/command/agentcmd"
)

func main() { os.Exit(agentcmd.Main()) }
