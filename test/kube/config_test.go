package kube_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/container"
)

// environment returns a container's environment, with sample values for field and Secret references.
func environment(c corev1.Container) []string {
	known := map[string]string{"metadata.name": "pg-pgha-0", "status.podIP": "fd00::7"}
	var out []string
	for _, e := range c.Env {
		value := e.Value
		if e.ValueFrom != nil && e.ValueFrom.FieldRef != nil {
			value = known[e.ValueFrom.FieldRef.FieldPath]
		} else if e.ValueFrom != nil {
			value = "a-long-enough-value-of-" + e.ValueFrom.SecretKeyRef.Key
			if strings.HasSuffix(value, "-url") {
				value = "https://example.com/" + value
			}
		}
		out = append(out, e.Name+"="+strings.NewReplacer("$(PGHA_NAME)", "pg-pgha-0", "$(POD_ZONE)", "east", "$(POD_NODE)", "n1").Replace(value))
	}
	return out
}

// writeConfigMap writes the ConfigMap's files to a temporary directory and returns its path.
func writeConfigMap(t *testing.T, all []runtime.Object) string {
	t.Helper()
	dir := t.TempDir()
	for _, o := range all {
		if c, ok := o.(*corev1.ConfigMap); ok {
			for file, text := range c.Data {
				if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o644); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	return dir
}

// The image's entrypoint translates the pod's environment. The agent must load the result without any warning.
func TestAgentConfig_LoadsWithoutWarnings(t *testing.T) {
	t.Parallel()
	for name, values := range examples(t) {
		t.Run(name, func(t *testing.T) {
			all := objects(t, values)
			dir := writeConfigMap(t, all)
			for _, o := range all {
				set, ok := o.(*appsv1.StatefulSet)
				if !ok {
					continue
				}
				c := set.Spec.Template.Spec.Containers[0]
				if c.Name == "haproxy" || c.Name == "pgbouncer" {
					continue
				}
				if c.Name == "etcd" {
					got, err := config.LoadClient(filepath.Join(dir, "etcd.yml"), environment(c))
					if err != nil || !got.Pgha.Etcd.Enabled || !got.Pgha.TLS.Required() || got.Pgha.Etcd.AdvertisePeer != "pg-pgha-0."+set.Name+":2380" {
						t.Errorf("etcd: %v, %+v", err, got)
					}
					continue
				}
				variables := environment(c)
				if strings.Contains(readFile(t, filepath.Join(dir, "pgha.yml")), "declaration: /etc/pgha/declaration.yml") {
					variables = append(variables, "PGHA_DECLARATION="+filepath.Join(dir, "declaration.yml"))
				}
				got, err := config.Load(filepath.Join(dir, "pgha.yml"), entrypoint(t, dir, variables))
				if err != nil {
					t.Fatal(err)
				}
				for _, message := range append(got.Ignored, got.Mistakes.Error()) {
					if message != "" {
						t.Error(message)
					}
				}
				for _, w := range got.Warnings {
					t.Error(w)
				}
				if !got.Pgha.TLS.Required() || !got.RestAPI.Authentication.IsSet() {
					t.Error("the member does not require TLS and a password")
				}
				if got.PostgreSQL.ConnectAddress != "[fd00::7]:5432" || got.RestAPI.ConnectAddress != "[fd00::7]:8008" || got.Name != "pg-pgha-0" {
					t.Errorf("member %s at %s and %s", got.Name, got.PostgreSQL.ConnectAddress, got.RestAPI.ConnectAddress)
				}
			}
		})
	}
}

// entrypoint returns the environment that the image's entrypoint passes to the agent in a new pod.
func entrypoint(t *testing.T, dir string, variables []string) []string {
	t.Helper()
	file, err := config.ReadGiven(filepath.Join(dir, "pgha.yml"))
	if err != nil {
		t.Fatal(err)
	}
	member, err := container.Resolve(container.ForAgent, file, container.ParseEnvironment(variables), container.NewPod("pod"))
	if err != nil || len(member.Warnings) > 0 {
		t.Fatalf("entrypoint: %v, %+v", err, member)
	}
	return member.Env.List()
}

func TestHAProxyConfig_IsValid(t *testing.T) {
	t.Parallel()
	seen := map[string]bool{}
	for name, values := range examples(t) {
		dir := writeConfigMap(t, objects(t, values))
		path := filepath.Join(dir, "haproxy.cfg")
		if _, err := os.Stat(path); err != nil {
			continue
		}
		text := readFile(t, path)
		if seen[text] {
			continue
		}
		seen[text] = true
		if err := os.WriteFile(path, []byte(strings.ReplaceAll(text, "/etc/pgha/", dir+"/")), 0o600); err != nil {
			t.Fatal(err)
		}
		cmd := exec.CommandContext(t.Context(), "haproxy", "-c", "-f", path)
		cmd.Env = append(os.Environ(), "POD_IP=::1")
		if out, err := cmd.CombinedOutput(); err != nil || strings.Contains(string(out), "[WARNING]") {
			t.Errorf("%s: %v: %s", name, err, out)
		}
	}
	if len(seen) < 2 {
		t.Errorf("checked %d files, want at least two", len(seen))
	}
}
