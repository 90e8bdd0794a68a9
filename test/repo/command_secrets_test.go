package repo

import (
	"regexp"
	"strings"
	"testing"
)

// TestDocs_NoSecretInCommandLine keeps the guides from putting a secret where the shell's history, the process list or
// the audit log of Kubernetes would show it.
func TestDocs_NoSecretInCommandLine(t *testing.T) {
	blocks := regexp.MustCompile("(?s)```(?:sh|bash|shell|console)\n(.*?)```")
	secret := regexp.MustCompile(`(PASSWORD|SECRET|TOKEN|_PASS)=[^$<\s]|\benv .*PASSWORD=|echo (TOKEN|pgha1-)|` +
		`--(token|password)[ =][^-\s]|curl .*-u \w+:|PASSWORD '|://\w+:[^\s/@]+@|stringData.*OLD|` +
		`--from-literal=(?i:\S*(password|secret|token|url|superuser))`)
	for _, path := range files(t, regexp.MustCompile(`^(README|docs/.*)\.md$`).MatchString) {
		for _, block := range blocks.FindAllStringSubmatch(string(read(t, path)), -1) {
			for line := range strings.Lines(block[1]) {
				if secret.MatchString(line) {
					t.Errorf("%s: read the secret from standard input or a file instead: %s", path, line)
				}
			}
		}
	}
}
