package deploy_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// composeFile holds the parts of a compose file that the tests check.
type composeFile struct {
	Services map[string]composeService `yaml:"services"`
	Volumes  map[string]any            `yaml:"volumes"`
}

type composeService struct {
	Image string `yaml:"image"`
	Build struct {
		Context    string `yaml:"context"`
		Dockerfile string `yaml:"dockerfile"`
	} `yaml:"build"`
	Environment map[string]string `yaml:"environment"`
	Volumes     []string          `yaml:"volumes"`
	CapAdd      []string          `yaml:"cap_add"`
	StopSignal  string            `yaml:"stop_signal"`
	Ports       []string          `yaml:"ports"`
}

type etcdFile struct {
	Pgha struct {
		Etcd struct {
			Name            string   `yaml:"name"`
			AdvertiseClient string   `yaml:"advertise_client"`
			Seeds           []string `yaml:"seeds"`
		} `yaml:"etcd"`
	} `yaml:"pgha"`
}

func readYAML(t *testing.T, path string, into any) {
	t.Helper()
	if err := yaml.Unmarshal([]byte(readFile(t, path)), into); err != nil {
		t.Fatalf("%s: %v", path, err)
	}
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestCompose_ReferencesExist(t *testing.T) {
	var file composeFile
	readYAML(t, "compose/compose.yml", &file)

	for _, name := range []string{"a", "b", "c", "etcd1", "etcd2", "etcd3", "haproxy"} {
		if _, ok := file.Services[name]; !ok {
			t.Errorf("no service %s", name)
		}
	}
	mounted := map[string]string{}
	for name, service := range file.Services {
		if service.Build.Context != "" {
			dockerfile := filepath.Join("compose", service.Build.Context, service.Build.Dockerfile)
			if _, err := os.Stat(dockerfile); err != nil {
				t.Errorf("service %s: %v", name, err)
			}
		}
		for _, volume := range service.Volumes {
			source, _, _ := strings.Cut(volume, ":")
			if strings.HasPrefix(source, ".") {
				if _, err := os.Stat(filepath.Join("compose", source)); err != nil {
					t.Errorf("service %s: %v", name, err)
				}
				continue
			}
			if _, ok := file.Volumes[source]; !ok {
				t.Errorf("service %s: volume %s is not declared", name, source)
			}
			if other, taken := mounted[source]; taken && source != "backups" {
				t.Errorf("volume %s is shared by %s and %s", source, name, other)
			}
			mounted[source] = name
		}
	}
}

func TestCompose_MemberSettings(t *testing.T) {
	var file composeFile
	readYAML(t, "compose/compose.yml", &file)

	for _, name := range []string{"a", "b", "c"} {
		environment := file.Services[name].Environment
		if got := environment["PATRONI_NAME"]; got != name {
			t.Errorf("service %s: PATRONI_NAME is %q", name, got)
		}
		if got := environment["POSTGRES_PASSWORD"]; !strings.Contains(got, ":?") {
			t.Errorf("service %s: POSTGRES_PASSWORD is not a required variable: %q", name, got)
		}
		for _, variable := range []string{"POSTGRES_PASSWORD", "PGHA_CLUSTER_SECRET"} {
			if got := file.Services["etcd1"].Environment[variable]; got == "" || got != environment[variable] {
				t.Errorf("service %s and etcd would have different cluster secrets: %s is %q", name, variable, got)
			}
		}
	}
	for _, port := range file.Services["haproxy"].Ports {
		if !strings.HasPrefix(port, "127.0.0.1:") {
			t.Errorf("haproxy: port %s is open to the network", port)
		}
	}
}

// `down` stops all members together, and the container engine kills any that do not stop in time.
func TestCompose_EtcdStopsImmediately(t *testing.T) {
	var file composeFile
	readYAML(t, "compose/compose.yml", &file)
	for _, name := range []string{"etcd1", "etcd2", "etcd3"} {
		if got := file.Services[name].StopSignal; got != "SIGINT" {
			t.Errorf("service %s: stop_signal = %q", name, got)
		}
	}
}

func TestCompose_EtcdMembersAgree(t *testing.T) {
	want := []string{"etcd1:2379", "etcd2:2379", "etcd3:2379"}
	for _, name := range []string{"etcd1", "etcd2", "etcd3"} {
		var file etcdFile
		readYAML(t, "compose/"+name+".yml", &file)
		etcd := file.Pgha.Etcd
		if etcd.Name != name {
			t.Errorf("%s.yml: name is %q", name, etcd.Name)
		}
		if etcd.AdvertiseClient != name+":2379" {
			t.Errorf("%s.yml: advertise_client is %q", name, etcd.AdvertiseClient)
		}
		if !slices.Equal(etcd.Seeds, want) {
			t.Errorf("%s.yml: seeds is %q, want %q", name, etcd.Seeds, want)
		}
	}
}

// The network fence needs the capability on the container, and as a file capability, because the program is not run as
// root.
func TestCompose_AllowsNetworkFence(t *testing.T) {
	var file composeFile
	readYAML(t, "compose/compose.yml", &file)
	for _, name := range []string{"a", "b", "c"} {
		if got := strings.Join(file.Services[name].CapAdd, " "); got != "NET_ADMIN" {
			t.Errorf("service %s: cap_add = %q", name, got)
		}
	}
	if !strings.Contains(readFile(t, "docker/Dockerfile"),
		"setcap 'cap_net_admin+p cap_sys_nice,cap_ipc_lock,cap_sys_resource+i' /usr/bin/pgha-fencer") {
		t.Error("pgha-agent in the image does not have the file capability")
	}
}

func TestDockerfile_CopiedFilesExist(t *testing.T) {
	ignored := strings.Fields(readFile(t, "docker/Dockerfile.dockerignore"))
	var copies int
	for line := range strings.Lines(readFile(t, "docker/Dockerfile")) {
		fields := strings.Fields(line)
		if len(fields) < 3 || fields[0] != "COPY" || strings.HasPrefix(fields[1], "--from=") {
			continue
		}
		for _, source := range fields[1 : len(fields)-1] {
			copies++
			if _, err := os.Stat(filepath.Join("..", source)); err != nil {
				t.Errorf("COPY %s: %v", source, err)
			}
			if !inBuildContext(ignored, source) {
				t.Errorf("COPY %s: excluded by Dockerfile.dockerignore", source)
			}
		}
	}
	if copies < 6 {
		t.Errorf("found only %d COPY sources: the test does not parse the Dockerfile correctly", copies)
	}
}

// If these files disagreed, the tests would pull a base image, or a release would publish an untested default.
func TestDockerfile_DefaultsAreTestedAndReleased(t *testing.T) {
	defaults := map[string]string{}
	for line := range strings.Lines(readFile(t, "docker/Dockerfile")) {
		if name, value, found := strings.Cut(strings.TrimSpace(line), "="); found {
			defaults[name] = value
		}
	}
	var compose composeFile
	readYAML(t, "compose/compose.yml", &compose)
	major := defaults["ARG PG_MAJOR"]
	stack := strings.TrimSuffix(strings.TrimPrefix(defaults["ARG BASE_IMAGE"], "docker.io/library/debian:"), "-slim")
	for file, want := range map[string]string{
		"../tools/image.sh": "DEFAULT_STACK=" + stack + " GO=" + defaults["ARG GO_IMAGE"] +
			" HAPROXY=docker.io/library/" + compose.Services["haproxy"].Image + "\n",
		"../.github/workflows/release.yml":      `DEFAULT_PG: "` + major + `"`,
		"helm/pgha/templates/_version.tpl":      "$defaultVersion := " + major,
		"../docs/development/releasing.md":      "is the PostgreSQL " + major + " image",
		"../docs/getting-started/containers.md": "PostgreSQL " + major + ".",
	} {
		if !strings.Contains(readFile(t, file), want) {
			t.Errorf("%s does not contain %q", file, want)
		}
	}
}

// inBuildContext reports whether an exception in the ignore file includes the path.
func inBuildContext(ignored []string, path string) bool {
	return slices.ContainsFunc(ignored, func(pattern string) bool {
		kept, exception := strings.CutPrefix(pattern, "!")
		return exception && (path == kept || strings.HasPrefix(path, kept+"/"))
	})
}

func TestExamples_DifferOnlyInNameAndAddress(t *testing.T) {
	settings := func(name, address string) string {
		var lines []string
		for line := range strings.Lines(readFile(t, "examples/"+name+".yml")) {
			switch trimmed := strings.TrimSpace(line); {
			case trimmed == "" || strings.HasPrefix(trimmed, "#"):
			case strings.HasPrefix(trimmed, "seeds:"):
				lines = append(lines, line)
			default:
				line = strings.Replace(line, "name: "+name+"\n", "name: NAME\n", 1)
				lines = append(lines, strings.Replace(line, address+":", "ADDRESS:", 1))
			}
		}
		return strings.Join(lines, "")
	}
	want := settings("a", "10.0.0.1")
	for name, address := range map[string]string{"b": "10.0.0.2", "c": "10.0.0.3"} {
		if got := settings(name, address); got != want {
			t.Errorf("examples/%s.yml:\n%s\nexamples/a.yml:\n%s", name, got, want)
		}
	}
	if !strings.Contains(want, "connect_address: ADDRESS:5432") {
		t.Error("the test did not find the addresses")
	}
}
