//go:build kube

package kube_test

import (
	"fmt"
	"testing"
	"time"
)

// This test is not parallel, because it counts disconnects. A saturated machine would add those of client timeouts.
func TestKubeUpgrade_ReplacesPrimaryLast(t *testing.T) {
	r := newRelease(t, "upgrade")
	r.install("")
	w := r.startWriter(fullName, defaultWriteTimeout)
	r.waitHealthy(3)
	r.waitForEtcd(3)
	r.waitForQuorumMode()
	primary := r.primary().Name

	_, disconnects := w.measure("image changed", func() {
		notes := r.install(nextImage + "parameters: {max_connections: 320}") // a decrease would restart the primary first
		r.runNotes(notes, " wait ")
		// The documented commands must not return before all members are updated.
		for _, p := range r.pods("member") {
			if image := p.Spec.Containers[0].Image; image != "localhost/pgha:next" || readySince(&p).IsZero() {
				t.Errorf("%s has image %s and is ready since %v", p.Name, image, readySince(&p))
			}
		}
	})
	if len(disconnects) > 1 {
		t.Errorf("clients were disconnected more than once: %v", disconnects)
	}

	last := r.pod(primary)
	for _, p := range append(r.pods("member"), r.pods("etcd")...) {
		if p.Name != primary && (p.Spec.Containers[0].Image != last.Spec.Containers[0].Image || !p.CreationTimestamp.Before(&last.CreationTimestamp)) {
			t.Errorf("the primary %s was replaced before %s", primary, p.Name)
		}
	}
	// etcd is updated from the highest ordinal down, and each member waits until DNS has the previous one's new address.
	etcd := r.pods("etcd")
	for i := range len(etcd) - 1 {
		if pause := etcd[i].CreationTimestamp.Sub(etcd[i+1].CreationTimestamp.Time); pause < 35*time.Second {
			t.Errorf("%s was replaced %v after %s, want at least 35s", etcd[i].Name, pause, etcd[i+1].Name)
		}
	}

	// Pods that were replaced before the new parameter was applied are restarted automatically.
	r.waitForParameter(`SELECT current_setting('max_connections') = '320'`)
	r.waitHealthy(3)
	w.verify()
}

// waitForParameter waits until a boolean query is true on all members.
func (r *release) waitForParameter(query string) {
	r.t.Helper()
	r.waitFor(query, func() error {
		for _, p := range r.pods("member") {
			out, err := r.psql(&p, query)
			if out != "t" {
				return fmt.Errorf("%s: %q, %w", p.Name, out, err)
			}
		}
		return nil
	})
}

// maxStall is about the duration of a failover on a busy machine.
const maxStall = 5 * time.Second

func TestKubeEtcd_ChangesMembersAndSurvivesReinstall(t *testing.T) {
	nightly(t)
	// Not parallel: five etcd members beside the installation of another release starve the agents on two cores.
	r := newRelease(t, "etcd")
	r.valuesFiles = append(r.valuesFiles, chartDir+"/profiles/laptop.yaml")
	r.install("")
	w := r.startWriter(fullName, defaultWriteTimeout)
	r.waitHealthy(3)
	r.waitForEtcd(3)
	// Changes to etcd's membership require neither a failover nor a restart of PostgreSQL.
	primary := r.primary()
	startTime := r.must(r.psql(primary, "SELECT pg_postmaster_start_time()"))
	w.measure("etcd volume lost", func() { r.loseVolume(fullName + "-etcd-1"); r.waitForEtcd(3) })
	for _, replicas := range []int{5, 3} {
		longest, _ := w.measure(fmt.Sprintf("etcd scaled to %d", replicas), func() {
			r.install(fmt.Sprintf("etcd: {replicas: %d}", replicas))
			r.waitForEtcd(replicas)
		})
		if longest > maxStall {
			t.Errorf("writes stalled for %v, although commits do not depend on etcd", longest)
		}
	}
	if now := r.must(r.psql(primary, "SELECT pg_postmaster_start_time()")); now != startTime || r.primary().Name != primary.Name {
		t.Errorf("the primary was restarted or replaced; %s has been running since %s", primary.Name, now)
	}
	w.measure("uninstalled and reinstalled", func() {
		r.uninstall()
		r.install("")
		w.resolve() // the Service has a new address
	})
	w.verify()
}
