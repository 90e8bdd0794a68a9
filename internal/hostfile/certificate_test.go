package hostfile

import "testing"

func TestPoolerCertificate_FollowsRotationAndNames(t *testing.T) {
	first := &Host{Secrets: []string{NewSecret()}, PoolerNames: []string{"10.0.0.1", "localhost"}}
	present, err := first.poolerCertificate(nil)
	if err != nil {
		t.Fatal(err)
	}
	for i, change := range []func(*Host){
		func(*Host) {},
		func(h *Host) { h.Secrets = []string{NewSecret()} },
		func(h *Host) { h.PoolerNames = []string{"db1"} },
	} {
		h := first.Clone()
		change(h)
		if got, err := h.poolerCertificate([]byte(present)); err != nil || (got == present) != (i == 0) {
			t.Errorf("change %d: kept = %t, error %v", i, got == present, err)
		}
	}
}
