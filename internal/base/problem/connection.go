package problem

import (
	"errors"
	"net"
	"syscall"
)

// OfConnection returns the code for the error of a connection or of a request on it, or "" for nil. connected is
// whether the TCP connection was established. An error of any other type than those below is ConnectionFailed, whose
// summary must quote it.
func OfConnection(err error, connected bool) Code {
	failure, ok := errors.AsType[net.Error](err)
	timedOut := ok && failure.Timeout()
	_, lookup := errors.AsType[*net.DNSError](err)
	switch {
	case err == nil:
		return ""
	case lookup:
		return ConnectionFailed
	case errors.Is(err, syscall.ECONNREFUSED):
		return ServiceStopped
	case timedOut && connected:
		return SlowResponse
	case timedOut, errors.Is(err, syscall.EHOSTUNREACH), errors.Is(err, syscall.ENETUNREACH):
		return PortClosed
	}
	return ConnectionFailed
}

// CheckFirewalls is the format of the remedy for a port that does not reply. Its arguments are the port and the host.
const CheckFirewalls = "check that the firewalls at both ends admit port %s of %s"
