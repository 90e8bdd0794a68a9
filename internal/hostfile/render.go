package hostfile

import (
	"embed"
	"encoding/json"
	"errors"
	"strconv"
	"strings"
	"text/template"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/profile"
)

// templates has one template for each generated text file. Its name is that of the file, with the suffix .tmpl.
//
//go:embed templates
var templates embed.FS

// templateData is the value of "." in the templates.
type templateData struct {
	*Host
	EtcdDir, LocalFile, DelayTag string
	Ports                        map[string]int
	Roles                        map[string]string
}

// Render returns the result of a template. It can use the fields and methods of templateData, and the functions below.
func (h *Host) Render(name string) (string, error) {
	t, err := template.New(name+".tmpl").Option("missingkey=error").Funcs(template.FuncMap{
		"path":      h.Path,
		"password":  h.Password,
		"quote":     strconv.Quote,
		"yaml":      indentedYAML,
		"hostPort":  HostPort,
		"endpoints": Endpoints,
		"vrrp":      vrrpOf,
		"join":      func(separator string, list []string) string { return strings.Join(list, separator) },
	}).ParseFS(templates, "templates/"+name+".tmpl")
	if err != nil {
		return "", err
	}
	var text strings.Builder
	err = t.Execute(&text, templateData{
		Host:      h,
		EtcdDir:   etcdDir,
		DelayTag:  DelayTag,
		LocalFile: config.LocalFile(h.ConfigFile),
		Ports:     Ports(),
		Roles: map[string]string{
			"replication": AdoptedReplicationRole, "rewind": AdoptedRewindRole, "database": profile.AppDatabase,
		},
	})
	return text.String(), err
}

// indentedYAML returns the JSON form of a value as a block of YAML, without a final newline.
func indentedYAML(columns int, value any) (string, error) {
	data, err := json.Marshal(value)
	var plain any
	if err == nil {
		err = yaml.Unmarshal(data, &plain) // unlike encoding/json, it keeps large integers
	}
	var text strings.Builder
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	err = errors.Join(err, encoder.Encode(plain), encoder.Close())
	indent := strings.Repeat(" ", columns)
	return indent + strings.ReplaceAll(strings.TrimSuffix(text.String(), "\n"), "\n", "\n"+indent), err
}
