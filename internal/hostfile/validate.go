package hostfile

import (
	"fmt"
	"maps"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/config"
)

// notAName describes the values that isName refuses.
const notAName = "must start with a letter or digit and contain only letters, digits, '_', '.' and '-'"

var (
	namePattern             = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]*$`)
	repositoryOptionPattern = regexp.MustCompile(`^repo[1-4]-[a-z0-9-]+$`)
	poolerSettingPattern    = regexp.MustCompile(`^[a-z_]+=[\w ,.-]+$`)
	verifierPattern         = regexp.MustCompile(`^SCRAM-SHA-256\$[0-9]+:[A-Za-z0-9+/=$:]+$`)
)

// Validate checks each value that root writes into a file or passes to a program. The values come from flags, a token,
// the consensus store, or files of the user postgres.
func (h *Host) Validate() error {
	if err := h.Choices.Validate(); err != nil {
		return err
	}
	switch {
	case !isName(h.Name):
		return errhint.Flag("name", h.Name, notAName, "use a name such as --name db1")
	case h.Name == "localhost":
		return errhint.Flag("name", h.Name, "member names must be unique", "set the host name, or use --name db1")
	case h.Site != "" && !isName(h.Site):
		return errhint.Flag("site", h.Site, notAName, "use a name such as --site east")
	case h.DataDir != "" && !isPath(h.DataDir):
		return errhint.Flag("data-dir", h.DataDir, "not an absolute path", "use a path such as /srv/postgresql/main")
	case h.BinDir != "" && !isPath(h.BinDir):
		return errhint.Flag("bin-dir", h.BinDir, "not an absolute path", "use a path such as /usr/lib/postgresql/17/bin")
	}
	return checkFields(map[string]bool{
		"address": all(slices.Concat(h.Seeds, h.Members, []string{h.Address}), IsHost),
		"delay":   h.DelaySeconds == 0 || h.Passive && h.DelaySeconds > 0 && h.DelaySeconds <= int(MaxDelay.Seconds()),
		"secret":  len(h.Secrets) > 0 && all(h.Secrets, IsSecret) && IsSecret(h.PasswordSecret),
	})
}

// Validate is the part of Host.Validate for the values of a token.
func (c Choices) Validate() error {
	if err := ValidateHosts(c.Hosts); err != nil {
		return err
	}
	if err := c.ValidateClients(); err != nil {
		return err
	}
	switch {
	case !isName(c.Cluster):
		return errhint.Flag("cluster", c.Cluster, notAName, "use a name such as --cluster orders")
	case c.Port < 1024 || c.Port > 65535 || IsReservedPort(c.Port):
		return errhint.Flag("port", strconv.Itoa(c.Port), "not a usable port for PostgreSQL",
			fmt.Sprint("use a port from 1024 to 65535 other than ", reservedPorts()))
	case c.SynchronousMode != "" && syncModes[c.SynchronousMode] == nil:
		return errhint.Flag("synchronous-mode", c.SynchronousMode, "unknown mode", "use off, on or quorum")
	}
	if _, err := c.ParseBackup(); err != nil {
		return err
	}
	if _, err := c.StoreConfig(); err != nil {
		return err
	}
	options := true
	for name, value := range c.BackupOptions {
		options = options && IsRepositoryOption(name, value)
	}
	settings := true
	for name, value := range c.PoolerSettings {
		settings = settings && IsPoolerSetting(name, value)
	}
	unusable := func(port int) bool { return port < 1024 || port > 65535 || IsReservedPort(port) || port == c.Port }
	return checkFields(map[string]bool{
		"pooler setting":    settings,
		"pool mode":         slices.Contains([]string{"", "session", "transaction", "statement"}, c.PoolMode),
		"proxy port":        !slices.ContainsFunc(slices.Concat(c.PrimaryPorts, c.ReplicaPorts), unusable),
		"witness":           c.WitnessHost == "" || IsHost(c.WitnessHost),
		"backup option":     options,
		"backup marker":     isHex(c.BackupMarker),
		"site":              isHex(c.SiteID) && (c.OtherSite == nil || c.OtherSite.isValid()),
		"password verifier": c.AppVerifier == "" || verifierPattern.MatchString(c.AppVerifier),
		"former secret":     all(c.Former, IsSecret),
		"system identifier": strings.Trim(c.Adopted, "0123456789") == "",
		"tablespace":        c.Needs == nil || all(c.Needs.Tablespaces, isPath),
	})
}

// checkFields returns an error for the first field that is not valid. It omits the value, which may be a secret.
func checkFields(valid map[string]bool) error {
	for _, name := range slices.Sorted(maps.Keys(valid)) {
		if !valid[name] {
			return errhint.With(fmt.Errorf("the token or the cluster has an invalid %s", name), TokenHint)
		}
	}
	return nil
}

func all(values []string, valid func(string) bool) bool {
	return !slices.ContainsFunc(values, func(value string) bool { return !valid(value) })
}

// ValidateClients checks the addresses for clients.
func (c Choices) ValidateClients() error {
	switch {
	case c.VIP != "" && !config.ValidVIP(c.VIP):
		return errhint.Flag("vip", c.VIP, "not a unicast IP address in its shortest form, without a prefix length",
			"use a free address in the hosts' subnet, such as --vip 10.0.0.10")
	case c.DNSName != "" && !config.ValidDNSName(c.DNSName):
		return errhint.Flag("dns-name", c.DNSName, "not a host name",
			"use the name of the load balancer, such as --dns-name db.example.com")
	}
	return nil
}

const hostsHint = "list the addresses of all members, in the same order on each: --hosts 10.0.0.1,10.0.0.2,10.0.0.3"

// ValidateHosts returns an error unless hosts is a list of distinct addresses at which members can reach each other.
func ValidateHosts(hosts []string) error {
	if len(hosts) == 0 {
		return errhint.Flag("hosts", "", "required", hostsHint)
	}
	for i, host := range hosts {
		ip, err := netip.ParseAddr(host)
		numeric := strings.Trim(host, "0123456789.") == ""
		switch {
		case err != nil && (numeric || !isName(host)), ip.Zone() != "":
			return errhint.Flag("hosts", host, "not an IP address or a host name (without a port)", hostsHint)
		case ip.IsUnspecified(), len(hosts) > 1 && (ip.IsLoopback() || host == "localhost"):
			return errhint.Flag("hosts", host, "the other members cannot connect to this address", hostsHint)
		case slices.Contains(hosts[:i], host):
			return errhint.Flag("hosts", host, "listed twice", hostsHint)
		}
	}
	return nil
}

// IsHost reports whether s is an IP address or a host name.
func IsHost(s string) bool { return ValidateHosts([]string{s}) == nil }

// isName reports whether s is safe as a DNS name, a path element and an unquoted shell word.
func isName(s string) bool { return namePattern.MatchString(s) }

// isHex reports whether s has only hexadecimal digits, or none.
func isHex(s string) bool { return strings.Trim(s, "0123456789abcdef") == "" }

// isPath reports whether s is an absolute path that fits into one line of a file.
func isPath(s string) bool { return filepath.IsAbs(s) && !strings.ContainsFunc(s, unicode.IsControl) }

// IsRepositoryOption reports whether an option of pgBackRest belongs to a repository, and fits into one line.
func IsRepositoryOption(name, value string) bool {
	return repositoryOptionPattern.MatchString(name) && value != "" && !strings.ContainsFunc(value, unicode.IsControl)
}

// IsPoolerSetting reports whether a setting of PgBouncer fits into pooler.env.
func IsPoolerSetting(name, value string) bool {
	return poolerSettingPattern.MatchString(name + "=" + value)
}
