package cluster

import (
	"context"
	"strings"
	"testing"
	"time"
)

// The test needs no server, because the kernels of the namespaces respond.
func TestLinkFaults_TakeEffectAndAreVerified(t *testing.T) {
	c := New(t, Options{PatroniConfig: true, Idle: true, Network: Namespaces})
	a, b := c.Members[0], c.Members[1]
	ctx := t.Context()
	healthy := func() {
		t.Helper()
		if !reaches(t, a, b.PG(), true) || !reaches(t, b, a.PG(), true) || !reaches(t, a, c.Client(), true) {
			t.Fatal("the network does not work before the cut")
		}
	}
	healthy()
	if err := a.verifyDropped(Incoming); err == nil {
		t.Error("verifyDropped succeeded without a rule")
	}
	if err := a.verifyCut(ctx, FromEveryone); err == nil {
		t.Error("verifyCut succeeded without a partition")
	}
	for _, d := range []Direction{Incoming, Outgoing} {
		must(t, a.CutOneWay(ctx, d))
		out, err := a.host.ns.output("iptables", "-S")
		must(t, err)
		if n := strings.Count(out, "-j DROP"); n != 1 || !strings.Contains(out, "-A "+string(d)) {
			t.Errorf("%s: want exactly one rule for this direction:\n%s", d, out)
		}
		if reaches(t, a, b.PG(), false) || reaches(t, b, a.PG(), false) {
			t.Errorf("%s: a connection got through", d)
		}
		must(t, a.Heal(ctx))
		healthy()
	}
	must(t, a.CutFrom(ctx, b.PG(), c.Client()))
	if reaches(t, a, b.PG(), false) || reaches(t, a, c.Client(), false) || !reaches(t, a, c.Members[2].PG(), true) {
		t.Error("the wrong links were cut")
	}
	must(t, a.Heal(ctx))
	healthy()
	must(t, a.DropPackets(ctx, 0.5))
	must(t, a.Heal(ctx))
	healthy()
}

func TestThrottle_DelaysWithoutLoss(t *testing.T) {
	c := New(t, Options{PatroniConfig: true, Idle: true, Network: Namespaces})
	a, b := c.Members[0], c.Members[1]
	l, err := b.Listen(b.PG())
	must(t, err)
	defer func() { _ = l.Close() }()
	const size = 40_000
	send := func() time.Duration {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		conn, err := a.Dial(ctx, "tcp", b.PG())
		must(t, err)
		defer func() { _ = conn.Close() }()
		far, err := l.Accept()
		must(t, err)
		defer func() { _ = far.Close() }()
		begin := Mono()
		go func() { _, _ = conn.Write(make([]byte, size)) }()
		buffer := make([]byte, size)
		for got := 0; got < size; {
			n, err := far.Read(buffer)
			must(t, err)
			got += n
		}
		return Mono() - begin
	}
	wide := send()
	must(t, a.Throttle(160_000)) // two seconds for 40 kB
	narrow := send()
	must(t, a.Unthrottle())
	if again := send(); narrow < time.Second || wide > narrow/2 || again > narrow/2 {
		t.Errorf("40 kB took %s, throttled %s, unthrottled %s", wide, narrow, again)
	}
}
