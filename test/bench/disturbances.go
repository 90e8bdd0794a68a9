package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/test/cluster"
)

// action changes a deployment, and returns an error unless it has verified the change.
type action func(context.Context, *deployment) error

// disturbance is one row of the disturbance benchmark.
type disturbance struct {
	name, label string
	// prepare, if set, runs before the clients start. inject returns when a temporary fault has ended.
	prepare, inject action
	// brief is set if the fault leaves nothing behind, so that the cluster can be used again.
	brief bool
	// permanent is set if restore cannot undo the fault.
	permanent bool
	// follows names a row that leaves the cluster as prepare does, so that this row can continue with it.
	follows string
	// moves is set if another member must become primary.
	moves bool
	// planned is set if the poolers are paused. The idle sessions then have no open transaction, which would delay that.
	planned bool
	// recovers is set if the outage is also measured from when the store has a leader and the servers run.
	recovers bool
	// heavy is set if the fault takes much CPU time. Such rows run last.
	heavy bool
}

func disturbances() []disturbance {
	const s = time.Second
	return []disturbance{
		{name: "pause-1s", label: "The primary's host pauses for 1 s", inject: pause(s, 0), brief: true},
		{name: "pause-2s", label: "The primary's host pauses for 2 s", inject: pause(2*s, 0), brief: true},
		{
			name: "pause-often", label: "The primary's host pauses for 2 s, four times",
			inject: pause(2*s, 0, 0, 0, 0), brief: true,
		},
		{name: "pause-each", label: "Each host pauses for 2 s in turn", inject: pause(2*s, 0, 1, 2), brief: true},
		{name: "cut-1s", label: "The primary's network is cut for 1 s", inject: cut(s, 1), brief: true},
		{name: "cut-all-8s", label: "The whole network is cut for 8 s", inject: cut(8*s, 3), brief: true},
		{name: "cut-all-15s", label: "The whole network is cut for 15 s", inject: cut(15*s, 3), brief: true},
		{name: "disks", label: "All disks stall for 12 s", inject: stallDisks, brief: true},
		{
			name: "one-down", label: "One host is down, and the other standby pauses for 8 s",
			prepare: loseStandby, inject: pause(8*s, 1),
		},
		{
			name: "memory", label: "The primary's host is short of memory for 15 s",
			inject: exhaustMemory, heavy: true, permanent: true,
		},
		{name: "latency", label: "The round trip rises to 100 ms", inject: addLatency, permanent: true},
		{name: "postmaster", label: "The primary's postmaster crashes", inject: killPostmaster},
		{name: "hang", label: "The primary's server hangs", inject: hang, moves: true, permanent: true},
		{name: "crash", label: "All processes of the primary's host crash", inject: crash, moves: true},
		{name: "power", label: "The primary's host loses power", inject: powerOff, moves: true},
		{
			name: "latency-power", label: "The primary's host loses power, at a round trip of 100 ms",
			prepare: addLatency, follows: "latency", inject: powerOff, moves: true, permanent: true,
		},
		{name: "cut-all-40s", label: "The whole network is cut for 40 s", inject: cut(40*s, 3), recovers: true},
		{name: "boot", label: "All hosts lose power and boot", inject: bootAll, recovers: true},
		{name: "boot-two", label: "All hosts lose power; the primary's and one other boot", inject: bootTwo},
		{
			name: "switchover", label: "Switchover between two members",
			prepare: removeStandby, inject: switchOver, moves: true, planned: true,
		},
		{
			name: "reboot", label: "The leader of two members reboots",
			prepare: removeStandby, follows: "switchover", inject: reboot, planned: true,
		},
	}
}

// maxOverrun is by how much a timed fault may exceed its length before the run is rejected.
const maxOverrun = 200 * time.Millisecond

// hold applies a fault to the machines for the given length, which includes its verification.
func (d *deployment) hold(
	ctx context.Context, length time.Duration, machines []*machine, begin, end func(*machine, context.Context) error,
) error {
	d.events.Printf("fault of %s on %s", length, joinMachines(machines, func(m *machine) string { return m.Name }))
	due := cluster.Mono() + length
	err := errors.Join(onEach(ctx, machines, begin), wait.For(ctx, due-cluster.Mono()), onEach(ctx, machines, end))
	if late := cluster.Mono() - due; err == nil && late > max(maxOverrun, length/20) {
		return fmt.Errorf("the fault lasted %s too long; lower -jobs", late.Round(time.Millisecond))
	}
	return err
}

// pause pauses the hosts of members in turn, three seconds apart. Member 0 is the primary.
func pause(length time.Duration, members ...int) action {
	return func(ctx context.Context, d *deployment) error {
		for turn, i := range members {
			if turn > 0 && !wait.Sleep(ctx, 3*time.Second) {
				return ctx.Err()
			}
			if err := d.hold(ctx, length, d.members[i:i+1], (*machine).Pause, (*machine).Resume); err != nil {
				return err
			}
		}
		return nil
	}
}

// cut disconnects a number of hosts, starting with the primary's.
func cut(length time.Duration, hosts int) action {
	return func(ctx context.Context, d *deployment) error {
		return d.hold(ctx, length, d.members[:hosts], (*machine).Disconnect, (*machine).Connect)
	}
}

func stallDisks(ctx context.Context, d *deployment) error {
	return d.hold(ctx, 12*time.Second, d.members, (*machine).StallDisk, (*machine).ResumeDisk)
}

func exhaustMemory(ctx context.Context, d *deployment) error {
	faults, err := d.members[0].ExhaustMemory(ctx, 15*time.Second, 16<<20)
	d.events.Printf("%d major page faults", faults)
	return err
}

func addLatency(ctx context.Context, d *deployment) error { return d.Delay(ctx, 100*time.Millisecond) }

func killPostmaster(ctx context.Context, d *deployment) error {
	return d.members[0].KillPostmaster(ctx, dataDirOf(d.members[0]))
}

func hang(ctx context.Context, d *deployment) error { return d.members[0].HangServer(ctx) }

func crash(ctx context.Context, d *deployment) error { return d.members[0].Crash(ctx) }

func powerOff(ctx context.Context, d *deployment) error { return d.members[0].PowerOff(ctx) }

func bootAll(ctx context.Context, d *deployment) error {
	return errors.Join(onEach(ctx, d.members, (*machine).PowerOff), d.boot(ctx, d.members...))
}

func bootTwo(ctx context.Context, d *deployment) error {
	d.members = d.members[:2]
	return errors.Join(onEach(ctx, d.Machines, (*machine).PowerOff), d.boot(ctx, d.members...))
}

// loseStandby powers a standby's host off, which leaves etcd without a spare member.
func loseStandby(ctx context.Context, d *deployment) error {
	last := d.members[2]
	d.members = d.members[:2]
	return last.PowerOff(ctx)
}

// removeStandby stops a standby. Its host remains the third member of etcd.
func removeStandby(ctx context.Context, d *deployment) error {
	last := d.members[2]
	d.members = d.members[:2]
	return last.StopUnit(ctx, agentUnit)
}

func switchOver(ctx context.Context, d *deployment) error {
	_, err := d.members[1].Run(ctx, d.ctl, "-c", configFile, "switchover", "--force",
		"--leader", d.members[0].Name, "--candidate", d.members[1].Name)
	return err
}

// reboot stops the leader's units in the order of systemd, and keeps its host off for ten seconds.
func reboot(ctx context.Context, d *deployment) error {
	leader := d.members[0]
	for _, unit := range []string{agentUnit, etcdUnit, poolerUnit, proxyUnit} {
		if err := leader.StopUnit(ctx, unit); err != nil {
			return err
		}
		d.events.Printf("%s has stopped", unit)
	}
	return errors.Join(leader.PowerOff(ctx), wait.For(ctx, 10*time.Second), d.boot(ctx, leader))
}
