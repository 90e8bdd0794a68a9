package kube_test

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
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
