package postgres

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// ApplicationName returns the name under which a member streams and is listed in synchronous_standby_names. That is the
// member name, unless PostgreSQL would truncate it or replace some of its characters. Such a name is shortened and gets
// a hash of the full name, so that two members never share one. ApplicationName does not change its own results.
func ApplicationName(member string) string {
	unprintable := func(r rune) bool { return r < ' ' || r > '~' }
	if len(member) <= nameLength && !strings.ContainsFunc(member, unprintable) {
		return member
	}
	readable := strings.Map(func(r rune) rune {
		if unprintable(r) {
			return '_'
		}
		return r
	}, member)
	sum := sha256.Sum256([]byte(member))
	suffix := fmt.Sprintf("~%x", sum[:6])
	return readable[:min(len(readable), nameLength-len(suffix))] + suffix
}

// SameStandby reports whether PostgreSQL would treat two members as the same standby. It ignores case.
func SameStandby(a, b string) bool { return strings.EqualFold(ApplicationName(a), ApplicationName(b)) }

func applicationNames(members []string) []string {
	names := slices.Clone(members)
	for i, name := range names {
		names[i] = ApplicationName(name)
	}
	return names
}

// MemberNames maps application names to member names, for the members whose two names differ.
type MemberNames map[string]string

// MemberNamesOf returns the MemberNames of the given members. It returns nil if no name differs.
func MemberNamesOf(members []string) (names MemberNames) {
	for _, member := range members {
		if app := ApplicationName(member); app != member {
			if names == nil {
				names = MemberNames{}
			}
			names[app] = member
		}
	}
	return names
}

// ResolveSenders makes WalSender.Member return the member names for the WAL senders of o.
func (n MemberNames) ResolveSenders(o *Observation) {
	for i := range o.Replication {
		o.Replication[i].member = n[o.Replication[i].ApplicationName]
	}
}

// ResolveSetting returns set with member names. A name that belongs to no known member stays as it is.
func (n MemberNames) ResolveSetting(set pgstate.SyncSetting) pgstate.SyncSetting {
	if len(n) == 0 {
		return set
	}
	set.Names = slices.Clone(set.Names)
	for i, app := range set.Names {
		if member, ok := n[app]; ok {
			set.Names[i] = member
		}
	}
	slices.Sort(set.Names)
	return set
}
