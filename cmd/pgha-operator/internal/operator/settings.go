package operator

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/container"
	"github.com/pgha/pgha/internal/profile"
)

// The keys of the agents' files in the ConfigMap.
const (
	agentFile       = "pgha.yml"
	declarationFile = "declaration.yml"
)

// checkSettings returns the values that would stop an agent, or that it would refuse or ignore, under their names in
// the spec.
func checkSettings(c *cluster, objects []*unstructured.Unstructured) error {
	var files map[string]string
	main := objects[slices.IndexFunc(objects, isMainSet)].GetName()
	for _, o := range objects {
		if o.GetKind() == "ConfigMap" && o.GetName() == main {
			files, _, _ = unstructured.NestedStringMap(o.Object, "data")
		}
	}
	if err := cmp.Or(checkExpansion(files[agentFile]), checkExpansion(files[declarationFile])); err != nil {
		return err
	}
	release := container.Release{Config: files[agentFile], Superuser: superuserOf(c)}
	for _, o := range objects {
		if !isMemberSet(o) {
			continue
		}
		var set appsv1.StatefulSet
		if err := decodeAsServer(o, &set); err != nil {
			return fmt.Errorf("a value in the spec makes %s invalid: %w", describe(o), err)
		}
		release.Sets = append(release.Sets, container.Set{Name: set.Name, Env: variablesOf(&set)})
		release.HasStandbys = release.HasStandbys || !isMainSet(o) || *set.Spec.Replicas > 1
	}
	found := append(checkDeclaration(files[declarationFile]), release.Check()...)
	var all []error
	for _, p := range found[:min(len(found), maxProblems)] {
		p.Origin = ""
		all = append(all, fmt.Errorf("spec.%w", p))
	}
	return errors.Join(all...)
}

func checkDeclaration(text string) config.Problems {
	// The leader reports a script that is missing from initSQLConfigMap.
	noScript := func(string) ([]byte, error) { return nil, nil }
	_, err := config.ParseDeclaration(declarationFile, []byte(text), noScript)
	found, ok := errors.AsType[config.Problems](err)
	if err != nil && !ok {
		return config.Problems{{Path: "roles", Want: err.Error()}}
	}
	return found
}

// superuserOf returns the superuser's name, or "" if it is in the user's own Secret.
func superuserOf(c *cluster) string {
	if secret, _, _ := unstructured.NestedString(c.values, "credentials", "existingSecret"); secret != "" {
		return ""
	}
	name, _, _ := unstructured.NestedString(c.values, "credentials", "username")
	return cmp.Or(name, profile.Superuser)
}

// variablesOf returns the variables of PostgreSQL's container.
func variablesOf(set *appsv1.StatefulSet) (variables []container.Variable) {
	containers := set.Spec.Template.Spec.Containers
	if len(containers) == 0 {
		return nil
	}
	for _, v := range containers[0].Env {
		variable := container.Variable{Name: v.Name, Value: v.Value}
		if v.ValueFrom != nil || checkExpansion(v.Value) != nil { // the loader reads some values as YAML
			variable.ValueFrom = "unknown"
		}
		variables = append(variables, variable)
	}
	return variables
}
