// Package ports checks the local ports on which a service is to listen.
package ports

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
)

// Conflict returns an error if one of addresses is in use, or not of this host. The host "*" stands for all.
func Conflict(ctx context.Context, addresses ...string) error {
	for _, address := range addresses {
		listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", strings.TrimPrefix(address, "*"))
		if err == nil {
			_ = listener.Close() // it has accepted nothing
		} else if errors.Is(err, syscall.EADDRINUSE) {
			return fmt.Errorf("could not listen on %s: another program uses the port", address)
		} else if errors.Is(err, syscall.EADDRNOTAVAIL) {
			return fmt.Errorf("could not listen on %s: this host does not have the address", address)
		}
	}
	return nil
}
