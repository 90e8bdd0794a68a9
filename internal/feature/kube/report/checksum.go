package report

import (
	"crypto/sha256"
	"fmt"
)

// Checksum identifies the content of the files in the chart's ConfigMap that an agent reloads. read returns the content
// of a file, or "" if it does not exist.
func Checksum(read func(name string) string) string {
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(read("pgha.yml")+"\x00"+read("declaration.yml"))))
}
