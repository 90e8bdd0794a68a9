// Command genrules generates docs/reference/rules.md from the rules of package election and writes it to standard
// output or to the file named by -o. It is not under tools because that is a separate module.
package main

import (
	"errors"
	"flag"
	"log"
	"os"

	"github.com/pgha/pgha/internal/election"
)

func main() {
	log.SetFlags(0)
	out := flag.String("o", "", "output file (default: standard output)")
	flag.Parse()
	if err := write(*out); err != nil {
		log.Fatalln("genrules: error:", err)
	}
}

func write(path string) (err error) {
	f := os.Stdout
	if path != "" {
		f, err = os.Create(path)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, f.Close()) }()
	}
	_, err = f.WriteString(election.RulesMarkdown())
	return err
}
