// Command pgha-fencer starts PostgreSQL, and kills it before the leader lease ends. pgha-agent starts it, and expects
// it in its own directory.
package main

import (
	"os"

	"github.com/pgha/pgha/internal/command/fencercmd"
)

func main() { os.Exit(fencercmd.Main()) }
