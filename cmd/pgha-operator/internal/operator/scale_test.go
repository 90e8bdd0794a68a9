package operator

import (
	"fmt"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/types"
	"sigs.k8s.io/controller-runtime/pkg/client"
)

// scaleAs sends the request of kubectl scale.
func (f *fixture) scaleAs(user string, replicas int) error {
	patch := client.RawPatch(types.MergePatchType, fmt.Appendf(nil, `{"spec":{"replicas":%d}}`, replicas))
	return clientOf(user).SubResource("scale").Patch(f.t.Context(), f.resource("{}"), patch,
		client.WithSubResourceBody(newObject("autoscaling/v1", "Scale")))
}

func TestScale_ChangesTheMainSet(t *testing.T) {
	f := newFixture(t)
	f.create("{instances: [{name: reports}]}")
	set := f.members()
	set.Status.Replicas = 2
	f.must(f.api.Status().Update(t.Context(), set))
	f.reconcile()

	body := newObject("autoscaling/v1", "Scale")
	f.must(f.api.SubResource("scale").Get(t.Context(), f.resource("{}"), body))
	var scale struct {
		Spec, Status struct {
			Replicas int
			Selector string
		}
	}
	f.must(convert(body.Object, &scale))
	if scale.Spec.Replicas != 3 || scale.Status.Replicas != 2 ||
		scale.Status.Selector != labels.FormatLabels(set.Spec.Selector.MatchLabels) {
		t.Errorf("got %+v", scale)
	}

	if err := f.scaleAs("", 0); !strings.Contains(fmt.Sprint(err), "spec.replicas") {
		t.Errorf("no members: got the error %v", err)
	}
	f.must(f.scaleAs("", 4))
	f.wantStalled(f.reconcile(), "")
	f.must(f.scaleAs("", 5))
	f.wantStalled(f.reconcile(), "6 members, but the operator allows 2 to 5")
	if got := *f.members().Spec.Replicas; got != 4 {
		t.Errorf("the StatefulSet has %d replicas", got)
	}
}

func TestScale_NeedsTheRightsOfAnAuthor(t *testing.T) {
	f := newFixture(t)
	f.create("{}")
	// Each step adds a role.
	for i, step := range []struct{ role, refusal string }{
		{"pgha-operate", `cannot patch resource "pghaclusters/scale"`},
		{"pgha-edit", "you need the right to"},
		{"system:aggregate-to-view", "you need the right to"},
		{"system:aggregate-to-edit", ""},
	} {
		f.must(f.api.Create(t.Context(), f.object(fmt.Sprintf(`{apiVersion: rbac.authorization.k8s.io/v1,
  kind: RoleBinding, metadata: {name: b%d}, roleRef: {kind: ClusterRole, name: %q},
  subjects: [{kind: User, name: scaler}]}`, i, step.role))))
		err := f.scaleAs("scaler", 4)
		if (err == nil) != (step.refusal == "") || !strings.Contains(fmt.Sprint(err), step.refusal) {
			t.Errorf("%s: got the error %v, want %q", step.role, err, step.refusal)
		}
	}
}
