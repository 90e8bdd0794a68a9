package report

import (
	"os"
	"reflect"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/config"
)

const (
	hidden = "<secret>"
	// minSecretLen keeps a password such as "pg" from erasing parts of words, which would also reveal it.
	minSecretLen = 8
)

// Secrets returns the passwords and keys in a configuration, and the cluster secrets that it refers to.
func Secrets(c *config.Config) []string {
	secrets := secretsIn(reflect.ValueOf(c))
	text, _ := os.ReadFile(c.Pgha.TLS.SecretFile) // a user who cannot read it cannot read the logs either
	return append(secrets, strings.Fields(string(text))...)
}

func secretsIn(v reflect.Value) (secrets []string) {
	if !v.IsValid() || !v.CanInterface() {
		return nil
	}
	if s, ok := reflect.TypeAssert[config.Secret](v); ok {
		return []string{s.Reveal()}
	}
	switch v.Kind() {
	case reflect.Pointer, reflect.Interface:
		return secretsIn(v.Elem())
	case reflect.Struct:
		for _, field := range v.Fields() {
			secrets = append(secrets, secretsIn(field)...)
		}
	case reflect.Slice, reflect.Map:
		for _, element := range v.Seq2() {
			secrets = append(secrets, secretsIn(element)...)
		}
	default:
	}
	return secrets
}

// Redact removes these secrets, and all that have a known name or form, from the files. It returns f.
func (f Files) Redact(secrets []string) Files {
	forms := regexp.MustCompile(`pgha1-[\w.-]+|SCRAM-SHA-256\\?\$[\w+/=:$\\]+|\bmd5[0-9a-f]{32}\b|` +
		`(?s:-----BEGIN [A-Z ]*PRIVATE KEY.*?END [A-Z ]*PRIVATE KEY-----)|(?i:\bpassword '[^']*'|\bbearer [\w.~+/=-]+)`)
	for name, text := range f {
		for _, secret := range secrets {
			if len(secret) >= minSecretLen {
				text = strings.ReplaceAll(text, secret, hidden)
			}
		}
		f[name] = hideWebPaths(config.RedactSetting("", forms.ReplaceAllString(text, hidden)))
	}
	return f
}

// hideWebPaths reduces web addresses to their hosts, because a path or a query may authorize a webhook. Those of the
// REST API keep their paths.
func hideWebPaths(text string) string {
	address := regexp.MustCompile(`(https?://)(?:[^\s"'/?@]*@)?([^\s"'/?]+)([/?][^\s"']+)?`)
	api := regexp.MustCompile(`^(/(patroni|cluster|config|failsafe|pgha/[a-z/-]+)\W*)?$`)
	return address.ReplaceAllStringFunc(text, func(match string) string {
		m := address.FindStringSubmatch(match)
		if !api.MatchString(m[3]) {
			m[3] = "/" + hidden
		}
		return m[1] + m[2] + m[3]
	})
}

// Document returns a YAML or JSON document as YAML, without comments, and without the values of settings that have the
// name of a secret. A document that cannot be parsed is left out. The result still needs Redact.
func Document(text string) string {
	var root yaml.Node
	if yaml.Unmarshal([]byte(text), &root) != nil { // the error may quote the document
		return "# omitted, because it is not valid YAML\n"
	}
	redactNode(&root, "")
	out, _ := yaml.Marshal(&root) // it has just been parsed
	return string(out)
}

func redactNode(n *yaml.Node, path string) {
	n.HeadComment, n.LineComment = "", ""
	n.FootComment, n.Style = "", 0
	if n.Kind == yaml.ScalarNode {
		if value := config.RedactSetting(path, n.Value); value != n.Value {
			n.SetString(value)
		}
	}
	for i, child := range n.Content {
		switch {
		case n.Kind != yaml.MappingNode:
			redactNode(child, path)
		case i%2 == 0:
			redactNode(child, "")
		case n.Content[i-1].Value == "headers", n.Content[i-1].Value == "auth_data":
			redactNode(child, "secret")
		default:
			redactNode(child, path+"."+n.Content[i-1].Value)
		}
	}
}
