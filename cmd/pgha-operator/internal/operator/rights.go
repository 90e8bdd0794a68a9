package operator

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"

	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"sigs.k8s.io/yaml"
)

// rights limits what a resource can make the operator create. The operator's chart derives its ClusterRole from the
// same file, and the admission policies that require these rights of a resource's author.
type rights struct {
	// Objects is in the order of application.
	Objects []objectKind
	Granted []grant
}

type objectKind struct {
	APIVersion, Kind string
	// Monitoring, if set, is the key below spec.monitoring that turns these objects off.
	Monitoring string
}

type grant struct {
	Group, Resource string
	Verbs           []string
}

func loadRights(files fs.FS) (r rights, _ error) {
	text, err := fs.ReadFile(files, "pgha-operator/rights.yaml")
	if err != nil {
		return r, err
	}
	err = yaml.Unmarshal(text, &r)
	return r, err
}

// rank returns the position of an object's kind in Objects, or -1.
func (r rights) rank(o *unstructured.Unstructured) int {
	return slices.IndexFunc(r.Objects, func(k objectKind) bool {
		return k.APIVersion == o.GetAPIVersion() && k.Kind == o.GetKind()
	})
}

// check returns an error if an object exceeds the rights. Values become YAML text in the templates, so a crafted value
// can produce any object.
func (r rights) check(c *cluster, objects []*unstructured.Unstructured) error {
	namespace := c.GetNamespace()
	monitoring, _ := c.values["monitoring"].(map[string]any)
	for _, o := range objects {
		var err error
		switch i := r.rank(o); {
		case i < 0:
			err = errors.New("the operator does not create this kind of object")
		case r.Objects[i].Monitoring != "" &&
			(monitoring["enabled"] != true || monitoring[r.Objects[i].Monitoring] == false):
			err = errors.New("spec.monitoring does not enable it")
		case o.GetNamespace() != namespace:
			err = fmt.Errorf("it is not in the namespace %s", namespace)
		case o.GetKind() == "Role":
			err = r.checkRole(o)
		case o.GetKind() == "RoleBinding":
			err = checkBinding(o, objects)
		}
		if err != nil {
			return fmt.Errorf("the spec produces a forbidden %s: %w", describe(o), err)
		}
	}
	return nil
}

func (r rights) checkRole(o *unstructured.Unstructured) error {
	var role rbacv1.Role
	if err := decodeAsServer(o, &role); err != nil {
		return err
	}
	for _, rule := range role.Rules {
		for _, group := range rule.APIGroups {
			for _, resource := range rule.Resources {
				i := slices.IndexFunc(r.Granted, func(g grant) bool {
					return g.Group == group && g.Resource == resource
				})
				forbidden := func(verb string) bool { return !slices.Contains(r.Granted[i].Verbs, verb) }
				if i < 0 || slices.ContainsFunc(rule.Verbs, forbidden) {
					return fmt.Errorf("it grants %v on %s", rule.Verbs, resource)
				}
			}
		}
	}
	return nil
}

func checkBinding(o *unstructured.Unstructured, objects []*unstructured.Unstructured) error {
	var binding rbacv1.RoleBinding
	if err := decodeAsServer(o, &binding); err != nil {
		return err
	}
	ref := binding.RoleRef
	isRole := func(o *unstructured.Unstructured) bool { return o.GetKind() == "Role" && o.GetName() == ref.Name }
	if ref.Kind != "Role" || !slices.ContainsFunc(objects, isRole) {
		return fmt.Errorf("%s %s does not belong to the cluster", ref.Kind, ref.Name)
	}
	for _, s := range binding.Subjects {
		if s.Kind != rbacv1.ServiceAccountKind || s.Namespace != o.GetNamespace() {
			return fmt.Errorf("%s %s is not a ServiceAccount of the namespace", s.Kind, s.Name)
		}
	}
	return nil
}

func describe(o *unstructured.Unstructured) string { return o.GetKind() + " " + o.GetName() }
