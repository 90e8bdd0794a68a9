package kube_test

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestToken_OnlyInGatewayAndInitContainer(t *testing.T) {
	t.Parallel()
	for name, values := range examples(t) {
		for pod, template := range podTemplates(objects(t, values)) {
			if automount := template.Spec.AutomountServiceAccountToken; automount == nil || *automount {
				t.Errorf("%s: all containers of %s get the token", name, pod)
			}
			for _, c := range slices.Concat(template.Spec.InitContainers, template.Spec.Containers) {
				mounted := slices.ContainsFunc(c.VolumeMounts, func(m corev1.VolumeMount) bool { return m.Name == "token" })
				if mounted != (c.Name == "gateway" || c.Name == "credentials") {
					t.Errorf("%s: container %s of %s has the token: %t", name, c.Name, pod, mounted)
				}
			}
		}
	}
}

func TestProxy_HasNoCredentials(t *testing.T) {
	t.Parallel()
	checked := 0
	for name, values := range examples(t) {
		for _, template := range podTemplates(objects(t, values)) {
			if template.Labels["app.kubernetes.io/component"] != "proxy" {
				continue
			}
			checked++
			for _, v := range template.Spec.Volumes {
				if v.Secret != nil && (len(v.Secret.Items) != 1 || v.Secret.Items[0].Key != "ca.crt") {
					t.Errorf("%s: the proxy mounts more than the CA's certificate: %+v", name, v.Secret)
				}
			}
			for _, c := range template.Spec.Containers {
				for _, e := range c.Env {
					if e.Name != "POD_IP" {
						t.Errorf("%s: container %s has the variable %s", name, c.Name, e.Name)
					}
				}
			}
		}
	}
	if checked == 0 {
		t.Error("found no proxy")
	}
}

func TestAdminRole_CannotReachTheOperatingSystem(t *testing.T) {
	t.Parallel()
	server := pgtest.Start(t)
	script := readFile(t, filepath.Join(writeConfigMap(t, objects(t, "")), "admin.sh"))
	script = strings.Replace(script, "cat /run/postgresql/admin-password", "echo secret", 1)
	psql := func(user, script string) (string, error) {
		cmd := exec.CommandContext(t.Context(), "bash", "-c", script, "-",
			fmt.Sprintf("host=127.0.0.1 port=%d dbname=postgres user=%s", server.Port, user))
		cmd.Env = []string{"PATH=" + pgtest.BinDir(t) + ":/usr/bin:/bin", "POSTGRES_DB=postgres"}
		out, err := cmd.CombinedOutput()
		return string(out), err
	}
	if out, err := psql("postgres", script); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if out, err := psql("admin", `psql -Xc 'CREATE TABLE t ()' "$1"`); err != nil {
		t.Fatalf("the role cannot use its database: %v: %s", err, out)
	}
	for _, statement := range []string{
		"GRANT pg_execute_server_program TO admin", "GRANT pg_write_server_files TO admin", "CREATE ROLE helper",
		"COPY t TO PROGRAM 'id'", "SELECT pg_read_file('PG_VERSION')",
	} {
		out, err := psql("admin", `psql -Xv VERBOSITY=sqlstate -c "`+statement+`" "$1"`)
		if err == nil || !strings.Contains(out, "42501") {
			t.Errorf("%s: %v: %s", statement, err, out)
		}
	}
}
