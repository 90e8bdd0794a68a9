package config

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
)

// accessLines splits items into lines of pg_hba.conf or pg_ident.conf. An item may hold several lines, and a trailing
// backslash continues a line.
func accessLines(items []string) []string {
	text := strings.ReplaceAll(strings.Join(items, "\n"), "\r", "")
	text = strings.TrimSuffix(strings.ReplaceAll(text, "\\\n", ""), `\`)
	lines := []string{}
	for line := range strings.SplitSeq(text, "\n") {
		line = strings.TrimSpace(line)
		if line != "" {
			lines = append(lines, line)
		}
	}
	return lines
}

// checkAccess returns an error if PostgreSQL would reject a line of pg_hba.conf. One invalid line prevents the server
// from starting.
func checkAccess(line string) error {
	words := accessWords(line)
	if len(words) == 0 {
		return nil
	}
	kind := words[0]
	switch kind {
	case "include", "include_if_exists", "include_dir":
		if len(words) != 2 {
			return errors.New("expected one file name after " + kind)
		}
		return nil
	case "local":
		if len(words) < 4 {
			return errors.New("expected local DATABASE USER METHOD, e.g. local all all peer")
		}
		return checkMethod(kind, words[3], words[4:])
	case "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc":
	default:
		return errors.New("expected a line of pg_hba.conf, e.g. host all all 10.0.0.0/8 scram-sha-256")
	}
	rest := words[1:]
	if len(rest) >= 3 {
		n, err := checkClients(rest[2:])
		if err != nil {
			return err
		}
		rest = rest[2+n:]
		if len(rest) > 0 {
			return checkMethod(kind, rest[0], rest[1:])
		}
	}
	return fmt.Errorf("expected %s DATABASE USER ADDRESS METHOD, e.g. %s all all 10.0.0.0/8 scram-sha-256", kind, kind)
}

// checkClients validates a client address and returns the number of tokens that it uses, which is two with a separate
// mask.
func checkClients(words []string) (int, error) {
	address := words[0]
	if slices.Contains([]string{"all", "samehost", "samenet"}, address) {
		return 1, nil
	}
	if ip, mask, ok := strings.Cut(address, "/"); ok {
		bits := addressBits(ip)
		n, err := strconv.Atoi(mask)
		validPrefix := err == nil && n >= 0 && n <= bits
		if bits == 0 || !validPrefix {
			return 0, fmt.Errorf("%s is not a network: expected an address and a prefix length, e.g. 10.0.0.0/8",
				quoteValue(address))
		}
		return 1, nil
	}
	bits := addressBits(address)
	if bits == 0 {
		return 1, nil // a host name
	}
	if len(words) > 1 && addressBits(words[1]) == bits {
		return 2, nil
	}
	return 0, fmt.Errorf("%s has no mask: expected e.g. %s/%d", quoteValue(address), address, bits)
}

// addressBits returns the bit length of an address, or 0 if text is not one. Like the C library it accepts short forms,
// since 0/0 is common for 0.0.0.0/0.
func addressBits(text string) int {
	if ip, err := netip.ParseAddr(text); err == nil {
		return ip.BitLen()
	}
	parts := strings.Split(text, ".")
	for i, p := range parts {
		space := 8
		if i == len(parts)-1 {
			space = 8 * (5 - len(parts)) // the last number fills the remaining bytes
		}
		// Go also accepts underscores and the prefixes 0o and 0b, which the C library does not.
		goOnly := strings.ContainsAny(p, "_oObB") && !strings.HasPrefix(strings.ToLower(p), "0x")
		if _, err := strconv.ParseUint(p, 0, max(space, 1)); err != nil || len(parts) > 4 || goOnly {
			return 0
		}
	}
	return 32
}

func checkMethod(kind, method string, options []string) error {
	known := []string{
		"trust",
		"reject",
		"scram-sha-256",
		"md5",
		"password",
		"gss",
		"sspi",
		"ident",
		"peer",
		"ldap",
		"radius",
		"cert",
		"pam",
		"bsd",
		"oauth",
	}
	switch {
	case !slices.Contains(known, method):
		return fmt.Errorf("%s is not an authentication method: expected e.g. scram-sha-256", quoteValue(method))
	case method == "peer" && kind != "local":
		return errors.New("peer is for local lines only")
	case method == "gss" && kind == "local":
		return errors.New("gss is not for local lines")
	case method == "cert" && kind != "hostssl":
		return errors.New("cert is for hostssl lines only")
	}
	for _, o := range options {
		name, value, ok := strings.Cut(o, "=")
		if !ok {
			return fmt.Errorf("%s after the method: expected NAME=VALUE", quoteValue(o))
		}
		if err := checkMethodOption(kind, method, name, value); err != nil {
			return err
		}
	}
	return nil
}

// checkMethodOption returns an error if an authentication method does not accept an option.
func checkMethodOption(kind, method, name, value string) error {
	switch name {
	case "clientcert", "clientname":
		values := map[string][]string{"clientcert": {"verify-full", "verify-ca"}, "clientname": {"CN", "DN"}}[name]
		if method == "cert" && name == "clientcert" {
			values = values[:1]
		}
		if kind != "hostssl" {
			return fmt.Errorf("%s is for hostssl lines only", name)
		}
		if !slices.Contains(values, value) {
			return fmt.Errorf("%s=%s: expected %s", name, value, strings.Join(values, " or "))
		}
		return nil
	}
	for _, o := range []struct {
		prefix  string
		methods []string
	}{
		{"map", []string{"ident", "peer", "gss", "sspi", "cert", "oauth"}},
		{"include_realm", []string{"gss", "sspi"}},
		{"krb_realm", []string{"gss", "sspi"}},
		{"compat_realm", []string{"sspi"}},
		{"upn_username", []string{"sspi"}},
		{"pam", []string{"pam"}},
		{"ldap", []string{"ldap"}},
		{"radius", []string{"radius"}},
		{"", []string{"oauth"}},
	} {
		if strings.HasPrefix(name, o.prefix) {
			if !slices.Contains(o.methods, method) {
				return fmt.Errorf("%s is not an option of %s: remove it", quoteValue(name), method)
			}
			return nil
		}
	}
	return nil
}

// accessWords splits a line into tokens as PostgreSQL does: quotes protect spaces and #, and a list continues after a
// comma.
func accessWords(line string) (words []string) {
	var word strings.Builder
	quoted := false
	inToken := false
	list := false
	end := func() {
		if inToken {
			words = append(words, word.String())
		}
		word.Reset()
		inToken = false
	}
	for _, c := range line {
		blank := c == ' ' || c == '\t'
		switch {
		case c == '"':
			quoted = !quoted
			inToken = true
			list = false
		case quoted:
			word.WriteRune(c)
		case c == '#':
			end()
			return words
		case blank && list: // "a, b" is one list
		case blank:
			end()
		default:
			inToken, list = true, c == ','
			word.WriteRune(c)
		}
	}
	end()
	return words
}
