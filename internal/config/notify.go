package config

// Enabled reports whether the target has a URL.
func (t NotifyTarget) Enabled() bool { return t.URL.IsSet() || t.URLFile != "" }

// Targets returns all targets by name, whether they are enabled or not.
func (n Notify) Targets() map[string]NotifyTarget {
	return map[string]NotifyTarget{"ntfy": n.Ntfy, "webhook": n.Webhook, "alertmanager": n.Alertmanager}
}

func (v *validator) notify() {
	targets := v.c.Pgha.Notify.Targets()
	for _, name := range sortedKeys(targets) {
		t, path := targets[name], "pgha.notify."+name
		v.secretOrFile(path, "url", t.URL, t.URLFile)
		v.secretOrFile(path, "token", t.Token, t.TokenFile)
		if !t.Enabled() && t != (NotifyTarget{}) {
			v.wrong(path, "expected url or url_file")
		}
	}
}

// secretOrFile checks that a secret is not given both as key and as key_file.
func (v *validator) secretOrFile(section, key string, secret Secret, file string) {
	if secret.IsSet() && file != "" {
		v.wrong(join(section, key+"_file"), "given together with "+key+": keep one")
	}
}
