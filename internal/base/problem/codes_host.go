package problem

// Problems of a host, or of the service in Problem.Service.
const (
	HostDown       Code = "host_down"
	ServiceStopped Code = "service_stopped"
	ServiceFailing Code = "service_failing"
	PortClosed     Code = "port_closed"
	LoginFailed    Code = "login_failed"
	SlowResponse   Code = "slow_response"
)

func hostCatalog() Catalog {
	return Catalog{
		{
			HostDown, Warning, "host is unreachable",
			"None of the host's services responds, and it refuses no connection. It is off, or cut off from the network.",
			"Start the host. If it is lost, [replace it](../how-to/members.md).",
		},
		{
			ServiceStopped, Warning, "service is not running",
			"The host is up, but the service that the summary names is not running.",
			"Run `systemctl start SERVICE` on that host. If it was never set up there, run `pgha-agent init` with the " +
				"flag that added it to the other hosts. If it is running, a firewall rejects its port.",
		},
		{
			ServiceFailing, Warning, "service keeps failing",
			"The service is started again and again, but an error keeps it from working.",
			"Fix the error that the summary or `journalctl -u SERVICE` shows. The service then recovers automatically.",
		},
		{
			PortClosed, Warning, "port is closed",
			"The service is running, but another host cannot connect to its port, or large packets are dropped.",
			"Open the port in the firewalls of both hosts, and check the MTU of the network between them.",
		},
		{
			LoginFailed, Warning, "login failed",
			"The service responds, but rejects a password, a certificate or a role that pgha uses.",
			"Follow the remedy that `pghactl list` shows. It names the role or the credentials.",
		},
		{
			SlowResponse, Warning, "service responds slowly",
			"The service accepts connections, but did not respond in time. It is overloaded or frozen.",
			"Check the load of its host. If the host is idle, restart the service.",
		},
	}
}
