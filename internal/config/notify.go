package config

import (
	"net/url"
	"path/filepath"
	"strings"
)

// Notify is the pgha.notify section. It is local, so that its secrets never reach the consensus store and a client
// that can change /config cannot redirect them.
type Notify struct {
	// MinSeverity is info, warning or critical. Empty means warning.
	MinSeverity  string       `yaml:"min_severity"`
	Ntfy         NotifyTarget `yaml:"ntfy"`
	Webhook      NotifyTarget `yaml:"webhook"`
	Alertmanager NotifyTarget `yaml:"alertmanager"`
}

// NotifyTarget is one receiver of notifications. It is disabled without a URL. The files are read for each message.
type NotifyTarget struct {
	// URL is a secret, because the path of a webhook or the name of a topic often is one.
	URL       Secret `yaml:"url"`
	URLFile   string `yaml:"url_file"`
	Token     Secret `yaml:"token"`
	TokenFile string `yaml:"token_file"`
	// MinSeverity overrides that of the section.
	MinSeverity string `yaml:"min_severity"`
}

// Enabled reports whether the target has a URL.
func (t NotifyTarget) Enabled() bool { return t.URL.IsSet() || t.URLFile != "" }

// Targets returns all targets by name, whether they are enabled or not.
func (n Notify) Targets() map[string]NotifyTarget {
	return map[string]NotifyTarget{"ntfy": n.Ntfy, "webhook": n.Webhook, "alertmanager": n.Alertmanager}
}

// IsHTTPURL reports whether text is an absolute http or https URL.
func IsHTTPURL(text string) bool {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" {
		return false
	}
	return u.Scheme == "http" || u.Scheme == "https"
}

func notifyVariables() []variable {
	list := []variable{{"NOTIFY_MIN_SEVERITY", "pgha.notify.min_severity"}}
	for _, target := range sortedKeys(Notify{}.Targets()) {
		for _, key := range []string{"url", "url_file", "token", "token_file", "min_severity"} {
			list = append(list, variable{
				strings.ToUpper("NOTIFY_" + target + "_" + key), "pgha.notify." + target + "." + key,
			})
		}
	}
	return list
}

// hideNotifySecrets replaces the URLs and tokens in a configuration tree.
func hideNotifySecrets(root *node) {
	for name := range (Notify{}).Targets() {
		target := root.get("pgha").get("notify").get(name)
		for _, key := range []string{"url", "token"} {
			if value := target.get(key); value != nil {
				target.values[key] = newText(hidden, value.origin)
			}
		}
	}
}

func (v *validator) notify() {
	severity := func(path, value string) {
		if value != "" {
			v.oneOf(path+".min_severity", value, "info", "warning", "critical")
		}
	}
	severity("pgha.notify", v.c.Pgha.Notify.MinSeverity)
	targets := v.c.Pgha.Notify.Targets()
	for _, name := range sortedKeys(targets) {
		t, path := targets[name], "pgha.notify."+name
		severity(path, t.MinSeverity)
		switch {
		case t.URL.IsSet() && t.URLFile != "":
			v.wrong(path+".url_file", "given together with url: keep one")
		case t.URL.IsSet() && !IsHTTPURL(t.URL.Reveal()):
			v.wrong(path+".url", "expected a URL that begins with http:// or https://")
		case !t.Enabled() && t != NotifyTarget{}:
			v.wrong(path, "expected url or url_file")
		}
		if t.Token.IsSet() && t.TokenFile != "" {
			v.wrong(path+".token_file", "given together with token: keep one")
		}
		// The value is not shown, because it may be the secret itself.
		for _, file := range [][2]string{{"url_file", t.URLFile}, {"token_file", t.TokenFile}} {
			if file[1] != "" && !filepath.IsAbs(file[1]) {
				v.wrong(path+"."+file[0], "expected an absolute path")
			}
		}
	}
}
