package agentcmd

import (
	"context"
	"errors"
	"net"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/agent/standin"
	"github.com/pgha/pgha/internal/config"
)

// openListeners returns the REST API's socket if the previous agent's stand-in or PID 1 has kept it open, or else nil.
func (p *parts) openListeners(c *config.Config, f flags, log *zap.Logger) (listeners []net.Listener) {
	if f.underInit {
		listeners = inheritedListener(c)
	}
	var err error
	if p.predecessor, err = standin.Claim(c.Pgha.StateDir, c.RestAPI.Listen); err == nil {
		closeListeners(listeners)
		return []net.Listener{p.predecessor.Listener}
	}
	if !errors.Is(err, standin.ErrNone) {
		log.Warn("could not take over from the stand-in of the previous agent", zap.Error(err))
	}
	return listeners
}

func closeListeners(listeners []net.Listener) {
	for _, l := range listeners {
		_ = l.Close() // it was never served
	}
}

// serveREST starts the REST API and this agent's stand-in. If the previous agent's stand-in is serving, it does so in
// the background, once the agent is ready to take over.
func (p *parts) serveREST(ctx context.Context, log *zap.Logger) (*standin.Supervisor, error) {
	supervisor := &standin.Supervisor{
		Agent: p.agent, REST: p.rest, Changed: p.agent.Published(), Log: log,
		StateDir: p.started.Pgha.StateDir, DataDir: p.started.PostgreSQL.DataDir,
	}
	if p.predecessor == nil {
		if err := p.rest.Start(); err != nil {
			return nil, err
		}
		go supervisor.Run(ctx)
		return supervisor, nil
	}
	go func() {
		p.predecessor.AwaitReady(ctx, p.agent)
		if ctx.Err() != nil || p.rest.Start() != nil {
			return // this agent is exiting too
		}
		p.predecessor.Release()
		log.Info("took over the REST API port from the stand-in")
		supervisor.Run(ctx)
	}()
	return supervisor, nil
}
