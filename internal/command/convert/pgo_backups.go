package convert

import (
	"cmp"
	"regexp"
	"strings"
)

// pgoStanza is the name of every PGO cluster in its repositories.
const pgoStanza = "db"

// pgoBackups translates the repositories, and the two ways in which a cluster can be fed from one.
func (c *converter) pgoBackups(spec field) {
	backrest := spec.get("backups.pgbackrest")
	c.values.set("backup", c.pgoRepositories(backrest, backrest.get("repos").items()))
	c.pgoBackupResources(backrest)
	standby := spec.get("standby")
	switch {
	case standby.get("enabled").enabled():
		c.standbyCredentials(standby)
		c.values.set("standby.host", standby.get("host").text())
		c.values.set("standby.port", standby.get("port").take())
		if standby.get("repoName").text() != "" {
			c.values.set("backup.pgbackrest.stanza", pgoStanza)
		}
		return
	case c.values["backup"] != nil:
		backrest.note(Changed,
			"backups go to a new stanza, named after the cluster's scope; the old ones stay and no longer expire")
	}
	standby.take()

	if source := spec.get("dataSource.pgbackrest"); source.present() {
		c.values.set("dataSource.backup", c.pgoRepositories(source, []field{source.get("repo")}))
		c.values.set("dataSource.cluster", cmp.Or(source.get("stanza").text(), pgoStanza))
		c.pgoTarget(source.get("options"))
		source.note(Action, "the cluster is created from these backups; remove dataSource if you import newer data")
	} else if source := spec.get("dataSource.postgresCluster"); source.present() {
		// Without its repository the bootstrap fails, which is better than an empty cluster in place of a copy.
		c.values.set("dataSource.cluster", pgoStanza)
		c.pgoTarget(source.get("options"))
		source.drop(Action, "set dataSource.backup to the backup value that you get by converting the source cluster")
	}
}

// pgoBackupResources translates the resources of the sidecar, which reads and compresses the files, or else of the
// jobs.
func (c *converter) pgoBackupResources(backrest field) {
	for _, path := range []string{"sidecars.pgbackrest.resources", "jobs.resources"} {
		if given := backrest.get(path); given.present() {
			out := resources(given)
			if request := given.get("requests.cpu"); request.present() && !given.get("limits.cpu").present() {
				out.set("limits.cpu", request.quantity()) // the chart's default limit could be below the request
				given.note(Changed, "the CPU request is also the limit")
			}
			c.values.set("backupResources", out)
			return
		}
	}
}

// pgoRepositories returns a value in the syntax of pgha.backup, or nil if there are no repositories.
func (c *converter) pgoRepositories(f field, repos []field) values {
	if len(repos) == 0 {
		return nil
	}
	section := values{}
	for _, repo := range repos {
		name := repo.get("name").required()
		out := values{"name": name}
		for _, key := range []string{"s3", "gcs", "azure", "schedules"} {
			out.set(key, repo.get(key).mapping())
		}
		if volume := repo.get("volume"); volume.present() {
			out.set("volume.path", "/backups/"+name)
			f.get("global").child(name+"-path").drop(Changed, "the repository is in /backups/"+name)
			c.pgoBackupVolume(volume.get("volumeClaimSpec"))
		}
		section.add("repos", out)
	}
	secret := regexp.MustCompile(`-(secret|pass|token|s3-key|azure-key|sse-customer-key)$`)
	for _, key := range f.get("global").keys() {
		if secret.MatchString(key) {
			f.get("global").child(key).drop(Action,
				"values must not contain secrets; move it to the Secret backupStorage.filesSecret")
		}
	}
	section.set("global", f.get("global").mapping())
	for _, source := range f.get("configuration").items() {
		storage, _ := c.values["backupStorage"].(map[string]any)
		name := source.get("secret.name")
		if name.present() && (storage["filesSecret"] == nil || storage["filesSecret"] == name.value) {
			c.values.set("backupStorage.filesSecret", name.text())
		} else {
			source.drop(Action, "the chart mounts one Secret; add these files to backupStorage.filesSecret")
		}
	}
	return values{"pgbackrest": map[string]any(section)}
}

func (c *converter) pgoBackupVolume(claim field) {
	if storage, _ := c.values["backupStorage"].(map[string]any); storage["volume"] != nil {
		claim.drop(Changed, "all repositories share one volume; raise backupStorage.volume.size")
		return
	}
	volume := pgoClaim(claim, false)
	volume.set("enabled", true)
	c.values.set("backupStorage.volume", volume)
	claim.note(Action, "all members mount a new backup volume, so its StorageClass must support ReadWriteMany")
}

// pgoTarget translates the options of pgBackRest's restore command.
func (c *converter) pgoTarget(f field) {
	options := map[string]string{}
	for _, item := range f.items() {
		name, value, _ := strings.Cut(item.text(), "=")
		if name == "--type" || name == "--target" || name == "--set" {
			options[name] = strings.Trim(value, `"'`)
		} else if name != "--target-action" || value != "promote" {
			item.note(Dropped, "no counterpart")
		}
	}
	c.values.set("dataSource.backup_name", options["--set"])
	switch kind := options["--type"]; kind {
	case "time", "xid", "lsn", "name":
		c.values.set("dataSource.to_"+kind, options["--target"])
	case "", "default":
	default:
		f.note(Action, "this type of recovery has no counterpart; the cluster is restored to the end of the archive")
	}
}
