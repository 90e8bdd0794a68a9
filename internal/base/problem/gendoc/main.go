// Command gendoc writes the reference page of problem codes to the file named by -o.
package main

import (
	"flag"
	"log"
	"os"
	"path/filepath"

	"github.com/pgha/pgha/internal/base/problem"
)

func main() {
	log.SetFlags(0)
	out := flag.String("o", "problems.md", "file to write")
	flag.Parse()
	err := os.MkdirAll(filepath.Dir(*out), 0o755)
	if err == nil {
		err = os.WriteFile(*out, []byte(problem.Builtin().Markdown()), 0o644) //nolint:gosec // a public document
	}
	if err != nil {
		log.Fatalln("gendoc: error:", err)
	}
}
