package stack

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"
)

var (
	keepalivedComment = regexp.MustCompile(`(?m)[#!].*$`)
	virtualAddresses  = regexp.MustCompile(`\bvirtual_ipaddress\s*\{([^}]*)\}`)
	scriptLine        = regexp.MustCompile(`(?m)\bscript\s+(.*)$`)
	// ownKeepalived matches the features that the unit pgha-vip lacks.
	ownKeepalived = regexp.MustCompile(`\b(include|unicast_peer|use_vmac|virtual_server|virtual_routes|virtual_rules|` +
		`virtual_ipaddress_excluded|notify(_\w+)?)\s`)
	// tracksUnit matches a check that fails once another unit runs HAProxy or PgBouncer.
	tracksUnit = regexp.MustCompile(`(systemctl|service)\s.*(haproxy|pgbouncer)|(haproxy|pgbouncer)\.(pid|sock)`)
)

// KeepalivedScripts returns the paths of the scripts that keepalived's checks may run.
func KeepalivedScripts(text string) (paths []string) {
	for _, match := range scriptLine.FindAllStringSubmatch(keepalivedComment.ReplaceAllString(text, ""), -1) {
		for word := range strings.FieldsSeq(strings.ReplaceAll(match[1], `"`, "")) {
			if strings.HasPrefix(word, "/") {
				paths = append(paths, word)
			}
		}
	}
	return paths
}

// TranslateKeepalived returns the virtual IP address that pgha takes over, or "" if this keepalived continues. scripts
// is the content of the files of KeepalivedScripts. hasProxy is set if pgha replaces an HAProxy on this host.
func TranslateKeepalived(text, scripts string, hasProxy bool, f *Findings) string {
	text = keepalivedComment.ReplaceAllString(text, "")
	var addresses []string
	for _, block := range virtualAddresses.FindAllStringSubmatch(text, -1) {
		for line := range strings.Lines(block[1]) {
			if words := strings.Fields(line); len(words) > 0 {
				address, _, _ := strings.Cut(words[0], "/")
				addresses = append(addresses, address)
			}
		}
	}
	ip, err := netip.ParseAddr(strings.Join(addresses, " "))
	var reason string
	switch feature := ownKeepalived.FindStringSubmatch(text); {
	case feature != nil:
		reason = "it uses " + feature[1]
	case err != nil:
		reason = "it does not have exactly one address"
	case !hasProxy || slices.ContainsFunc([]string{":8008", "pg_is_in_recovery", "patronictl"}, func(probe string) bool {
		return strings.Contains(text+scripts, probe)
	}):
		reason = "its address may follow the primary, and not the proxy"
	default:
		f.Note(Kept, "The virtual IP address %s.", ip)
		return ip.String()
	}
	f.Note(Kept, "Your own keepalived, because %s.", reason)
	if tracksUnit.MatchString(text+scripts) || strings.Contains(text+scripts, "patronictl") {
		f.Block("let it check a port, such as http://localhost:8008/primary, or a process with pidof",
			"keepalived continues, and checks a service that the migration stops")
	}
	return ""
}
