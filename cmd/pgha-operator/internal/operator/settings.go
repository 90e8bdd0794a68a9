package operator

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/pgha/pgha/internal/config"
)

// The keys of the agents' files in the ConfigMap.
const (
	agentFile       = "pgha.yml"
	declarationFile = "declaration.yml"
)

// checkSettings loads the rendered files as each set of members will. It returns the values that would stop an agent,
// or that it would refuse or ignore, under their names in the spec. Unknown keys are left to the agents, which report
// them and may be newer than the operator.
func checkSettings(objects []*unstructured.Unstructured) error {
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
	// The leader reports a script that is missing from initSQLConfigMap.
	noScript := func(string) ([]byte, error) { return nil, nil }
	_, err := config.ParseDeclaration(declarationFile, []byte(files[declarationFile]), noScript)
	found := problemsOf(err)
	instance := 0
	for _, o := range objects {
		if !isMemberSet(o) {
			continue
		}
		var set appsv1.StatefulSet
		if err := decodeAsServer(o, &set); err != nil {
			return fmt.Errorf("a value in the spec makes %s invalid: %w", describe(o), err)
		}
		for _, p := range loadMember(files[agentFile], &set, !isMainSet(o) || *set.Spec.Replicas > 1) {
			// A set inherits the top-level tags, whose problems are already listed.
			if strings.HasPrefix(p.Path, "tags") && !isMainSet(o) && !slices.Contains(found, p) {
				p.Path = fmt.Sprintf("instances[%d].%s", instance, p.Path)
			}
			if !slices.Contains(found, p) && len(found) < maxProblems {
				found = append(found, p)
			}
		}
		if !isMainSet(o) {
			instance++
		}
	}
	var all []error
	for _, p := range found[:min(len(found), maxProblems)] {
		p.Origin = ""
		all = append(all, fmt.Errorf("spec.%w", p))
	}
	return errors.Join(all...)
}

func problemsOf(err error) config.Problems {
	found, ok := errors.AsType[config.Problems](err)
	if err != nil && !ok {
		return config.Problems{{Path: "settings", Want: err.Error()}}
	}
	return found
}

// loadMember returns the problems of the first member of a set, with the paths of the spec.
func loadMember(file string, set *appsv1.StatefulSet, hasStandbys bool) (found config.Problems) {
	loaded, err := config.Parse(agentFile, []byte(file), memberEnvironment(set))
	all := problemsOf(err)
	if err == nil {
		all = slices.DeleteFunc(loaded.Mistakes, func(p config.Problem) bool {
			return p.Kind != config.Invalid && p.Kind != config.Harmful
		})
		declared, _ := loaded.InitialDynamic() // Parse has checked it
		ineffective := slices.DeleteFunc(config.Ineffective(declared), func(p config.Problem) bool {
			return p.Kind != config.Adjusted && p.Kind != config.Ignored
		})
		for _, p := range append(ineffective, config.NewLockouts(loaded, nil, declared, hasStandbys)...) {
			p.Path = "pgha.declared." + p.Path
			all = append(all, p)
		}
	}
	for _, p := range all {
		found = append(found, config.Problem{Path: specPath(p), Value: p.Value, Want: p.Want})
	}
	return found
}

// memberEnvironment returns the variables that the image's entrypoint passes to the agent. Of those whose value is not
// known yet, credentials and URLs get a substitute, because other settings may require them. The rest is left out.
func memberEnvironment(set *appsv1.StatefulSet) []string {
	environ := []string{
		"PATRONI_NAME=" + set.Name + "-0", "PATRONI_SUPERUSER_USERNAME=postgres", "PATRONI_SUPERUSER_PASSWORD=unknown",
		"PATRONI_REPLICATION_USERNAME=replicator", "PATRONI_RESTAPI_USERNAME=pgha",
		"PATRONI_POSTGRESQL_CONNECT_ADDRESS=192.0.2.1:5432", "PATRONI_RESTAPI_CONNECT_ADDRESS=192.0.2.1:8008",
	}
	var variables []corev1.EnvVar
	if containers := set.Spec.Template.Spec.Containers; len(containers) > 0 {
		variables = containers[0].Env
	}
	substituted := regexp.MustCompile(`_(USERNAME|PASSWORD|SECRET|URL)$`)
	for _, v := range variables {
		refers := strings.Contains(strings.NewReplacer("$(POD_ZONE)", "", "$(POD_NODE)", "").Replace(v.Value), "$(")
		switch {
		case v.ValueFrom == nil && !refers && checkExpansion(v.Value) == nil: // the loader reads some values as YAML
			environ = append(environ, v.Name+"="+v.Value)
		case substituted.MatchString(v.Name):
			environ = append(environ, v.Name+"=https://unknown.invalid")
		}
	}
	// The loader reads this file, so a spec must not be able to name one of the operator's.
	return append(environ, "PGHA_DECLARATION="+os.DevNull)
}

// specPath returns the field of the spec from which the chart derives the setting of a problem.
func specPath(p config.Problem) string {
	path := p.Path
	if rest, ok := strings.CutPrefix(path, "bootstrap.dcs"); ok {
		path = "pgha.declared" + rest
	}
	for _, names := range [][2]string{
		{"tags", "tags"},
		{"postgresql.data_dir", "persistence.dataDirectory"},
		{"pgha.declared.postgresql.parameters", "parameters"},
		{"pgha.declared.postgresql.pg_hba", "pgHba"},
		{"pgha.declared.pgha.backup", "backup"},
		{"pgha.declared.pgha.restore", "restore"},
		{"pgha.declared.standby_cluster", "standby"},
		{"pgha.declared", "settings"},
		{"bootstrap.initdb", "initdb"},
		{"bootstrap.data_source", "dataSource"},
		{"zookeeper", "store.zookeeper"},
		{"etcd3", "etcd"},
		{"pgha.tls", "tls"},
		{"pgha.credentials", "roleSecrets"},
	} {
		if rest, ok := strings.CutPrefix(path, names[0]); ok && (rest == "" || rest[0] == '.' || rest[0] == '[') {
			return names[1] + rest
		}
	}
	if strings.HasPrefix(p.Origin, "PGHA_") || strings.HasPrefix(p.Origin, "PATRONI_") {
		return "env." + p.Origin
	}
	return path
}
