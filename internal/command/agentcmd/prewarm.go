package agentcmd

import (
	"time"

	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/feature/prewarm"
	"github.com/pgha/pgha/internal/restapi"
)

// addPrewarm registers both sides of pgha.prewarm.
func (p *parts) addPrewarm(host *feature.Host) {
	prewarmer := &prewarm.Prewarmer{
		Connect: p.connectExactly, Agents: p.peers,
		Limit: func() time.Duration { return p.agent.Settings().Dynamic.Maintenance.Prewarm },
		APIURL: func(member string) string {
			kv, _ := p.agent.StoreSnapshot().Get(dcs.MemberKey(member))
			return dcs.DecodeMemberData(kv).APIURL
		},
	}
	host.AddStopHook(prewarmer.Hook())
	p.rest.Mount(restapi.Route{Path: prewarm.Path, Change: restapi.Member, Handler: prewarmer})
}
