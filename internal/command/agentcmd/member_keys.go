package agentcmd

import (
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/restapi/memberkey"
)

// memberKeys holds the keys with which this member proves its membership. It is not safe for concurrent use.
type memberKeys struct {
	ring     *memberkey.Ring
	password string
	openRing func(password string) *memberkey.Ring
}

// open returns the keys at startup. It derives a new key first, because the timeouts of the first requests, such as
// the probe for a duplicate name, must not include that.
func (k *memberKeys) open(c *config.Config, log *zap.Logger) *memberkey.Ring {
	k.openRing = func(password string) *memberkey.Ring {
		return memberkey.Open(c.Pgha.StateDir, password, c.Scope, func(err error) {
			log.Warn("could not save the member key; change the replication password on all members at once",
				zap.Error(err))
		})
	}
	k.password = c.MemberPassword()
	k.ring = k.openRing(k.password)
	k.ring.Prepare()
	return k.ring
}

// reload returns the keys for a reloaded configuration. It derives a new key first, so that no request waits for that.
func (k *memberKeys) reload(c *config.Config) *memberkey.Ring {
	if password := c.MemberPassword(); password != k.password {
		k.password, k.ring = password, k.openRing(password)
		k.ring.Prepare()
	}
	return k.ring
}

// inEffect returns a reloaded configuration with the sections of the startup that change only with a restart.
func (p *parts) inEffect(reloaded *config.Config) *config.Config {
	c := *reloaded
	c.Pgha = p.started.Pgha
	return &c
}
