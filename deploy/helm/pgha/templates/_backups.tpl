{{/* The claim of the members' shared backup volume, or empty. */}}
{{- define "pgha.backupClaim" -}}
{{- with .Values.backupStorage.volume }}{{ .existingClaim | default (ternary (print (include "pgha.name" $) "-backups") "" .enabled) }}{{ end }}
{{- end }}

{{/* Rejects changes that Kubernetes refuses for the installed backup claim, and returns the errors as JSON. */}}
{{- define "pgha.checkBackupClaim" -}}
{{- $wanted := .Values.backupStorage.volume }}{{ $errors := list }}{{ $installed := dict }}
{{- if and $wanted.enabled (not $wanted.existingClaim) }}
{{- $installed = lookup "v1" "PersistentVolumeClaim" .Release.Namespace (include "pgha.backupClaim" .) | dig "spec" dict }}
{{- end }}
{{- with $installed }}
{{- $size := .resources.requests.storage }}{{ $conflicts := dict }}
{{- $growth := sub (include "pgha.bytes" $wanted.size) (include "pgha.bytes" $size) }}
{{- $remedy := ", and a claim can only grow; keep that value, or name another claim in existingClaim" }}
{{- if not .volumeName }}
{{- $remedy = print "; no volume exists yet, so run this and try again: " (include "pgha.deleteUnboundClaims" (list $ (print "--field-selector metadata.name=" (include "pgha.backupClaim" $)))) }}
{{- end }}
{{- if or (lt $growth 0) (and (gt $growth 0) (not .volumeName)) }}{{ $_ := set $conflicts "size" $size }}{{ end }}
{{- if and $wanted.storageClass (ne $wanted.storageClass (.storageClassName | default $wanted.storageClass)) }}{{ $_ := set $conflicts "storageClass" .storageClassName }}{{ end }}
{{- if ne (toJson .accessModes) (toJson $wanted.accessModes) }}{{ $_ := set $conflicts "accessModes" (toJson .accessModes) }}{{ end }}
{{- if and (not .volumeName) (eq $.Release.Service "pgha-operator") }}{{ $conflicts = dict }}{{ end }}{{/* it creates the claim again */}}
{{- range $key, $value := $conflicts }}
{{- $errors = append $errors (list (print "backupStorage.volume." $key) (get $wanted $key) (print "the claim has " $value $remedy)) }}
{{- end }}
{{- end }}
{{- toJson $errors }}
{{- end }}

{{/* "true" if the argument, a value with the syntax of pgha.backup, configures a WAL archive. Otherwise empty. */}}
{{- define "pgha.archives" -}}
{{ if and . (or (kindIs "string" .) (pick . "to" "pgbackrest" "wal-g")) }}true{{ end }}
{{- end }}

{{/* Checks backup, restore, dataSource and standby, and returns the errors as JSON. The agents check the rest. */}}
{{- define "pgha.checkBackups" -}}
{{- $v := .Values }}{{ $errors := list }}{{ $archives := dict }}
{{- range $path, $section := dict "backup" $v.backup "dataSource.backup" $v.dataSource.backup }}
{{- if $section }}
{{- $errors = concat $errors (include "pgha.checkBackupSection" (list $ $path $section) | fromJsonArray) }}
{{- if include "pgha.archives" $section }}{{ $_ := set $archives $path true }}{{ end }}
{{- end }}
{{- end }}

{{- range $path := list "restore" "dataSource" }}
{{- $section := get $v $path }}{{ $targets := list }}
{{- range list "to_time" "to_xid" "to_lsn" "to_name" "to_latest" }}{{ if get $section . }}{{ $targets = append $targets . }}{{ end }}{{ end }}
{{- if or (gt (len $targets) 1) (and $section (eq $path "restore") (not $targets)) }}
{{- $errors = append $errors (list $path $section "needs exactly one target, such as to_time") }}
{{- end }}
{{- if and $section.to_time (not (regexMatch `:\d\d(\.\d+)? ?(Z|UTC|[-+]\d\d(:?\d\d)?)$` $section.to_time)) }}
{{- $errors = append $errors (list (print $path ".to_time") $section.to_time "needs a time zone, as in 2026-05-04 12:00:00+00") }}
{{- end }}
{{- end }}
{{- if and $v.restore (not $v.restore.id) }}
{{- $errors = append $errors (list "restore.id" "" "is required, because each ID is restored only once; choose a name such as incident-42") }}
{{- end }}
{{- if and $v.restore (not $archives.backup) }}
{{- $errors = append $errors (list "restore" $v.restore "requires base backups and a WAL archive; set backup") }}
{{- end }}
{{- if and $v.dataSource (not $archives) }}
{{- $errors = append $errors (list "dataSource" $v.dataSource "names no repository; set dataSource.backup to the backup value of the source") }}
{{- end }}

{{- if $v.standby.enabled }}
{{- if not (or $v.standby.host $archives.backup) }}
{{- $errors = append $errors (list "standby.enabled" true "requires a source; set standby.host, or set backup to the repository of the other cluster") }}
{{- end }}
{{- if not (or $v.credentials.existingSecret (and $v.credentials.superuser $v.credentials.standby)) }}
{{- $errors = append $errors (list "standby.enabled" true "requires the passwords of the other cluster; copy its Secret and set credentials.existingSecret") }}
{{- end }}
{{- range list "restore" "dataSource" }}
{{- if get $v . }}{{ $errors = append $errors (list . (get $v .) "conflicts with standby.enabled; set only one of them") }}{{ end }}
{{- end }}
{{- end }}
{{- toJson $errors }}
{{- end }}

{{/* Checks a value with the syntax of pgha.backup: (list $ PATH VALUE) */}}
{{- define "pgha.checkBackupSection" -}}
{{- $v := (index . 0).Values }}{{ $path := index . 1 }}{{ $section := index . 2 }}{{ $errors := list }}
{{- $locations := dict }}{{ $options := dict }}
{{- if kindIs "string" $section }}
{{- $_ := set $locations $path $section }}
{{- else }}
{{- $global := dig "pgbackrest" "global" dict $section }}
{{- $locations = dict (print $path ".to") (get $section "to") (print $path ".logical.to") (dig "logical" "to" "" $section) }}
{{- range $i, $repo := dig "pgbackrest" "repos" list $section }}
{{- if hasKey $repo "volume" }}
{{- $directory := get $global (print $repo.name "-path") | default $repo.volume.path | default (print "/pgbackrest/" $repo.name) }}
{{- $_ := set $locations (printf "%s.pgbackrest.repos[%d].volume.path" $path $i) $directory }}
{{- end }}
{{- end }}
{{- $options = dict "pgbackrest.global" $global "wal-g.env" (dig "wal-g" "env" dict $section) }}
{{- if and (hasKey $section "wal-g") (pick $section "to" "pgbackrest") }}
{{- $errors = append $errors (list (print $path ".wal-g") "…" "conflicts with to and pgbackrest; only one tool can archive WAL") }}
{{- end }}
{{- end }}

{{- /* A secret must not reach the ConfigMap or the message. */}}
{{- $secret := "is a secret, and values end up in a ConfigMap; store it in backupStorage.envSecret" }}
{{- range $parent, $names := $options }}{{ range $name, $value := $names }}
{{- if regexMatch `(^|-)(secret|pass|password|passphrase|token|access-key|access-key-id|s3-key|azure-key|storage-key|pgp-key|libsodium-key|sse-customer-key|sse-c)$` ($name | lower | replace "_" "-") }}
{{- $variable := ternary (print "PGBACKREST_" ($name | upper | replace "-" "_")) $name (eq $parent "pgbackrest.global") }}
{{- $errors = append $errors (list (printf "%s.%s.%s" $path $parent $name) "…" (print $secret " as " $variable)) }}
{{- end }}
{{- end }}{{ end }}

{{- $mount := $v.backupStorage.mountPath }}
{{- range $key, $location := $locations }}
{{- $directory := trimPrefix "file://" $location }}
{{- if regexMatch `^[a-z0-9]+://[^/]*@|[?&]sig=` $location }}
{{- $errors = append $errors (list $key "…" $secret) }}
{{- else if not (hasPrefix "/" $directory) }}
{{- else if not (or $v.backupStorage.volume.enabled $v.backupStorage.volume.existingClaim) }}
{{- $errors = append $errors (list $key $location "is a directory, which needs a volume that all members share; set backupStorage.volume.enabled") }}
{{- else if not (hasPrefix (print $mount "/") (print (clean $directory) "/")) }}
{{- $errors = append $errors (list $key $location (printf "is outside of the backup volume at %s; change this path or backupStorage.mountPath" $mount)) }}
{{- end }}
{{- end }}
{{- toJson $errors }}
{{- end }}

{{/* The mounts that the containers "postgres" and "backup" have in common. */}}
{{- define "pgha.sharedMounts" -}}
- {{ include "pgha.dataMount" . }}
{{- if .Values.walPersistence.enabled }}
- {name: wal, mountPath: /var/lib/postgresql/wal}
{{- end }}
{{- if include "pgha.backupClaim" . }}
- {name: backups, mountPath: {{ quote .Values.backupStorage.mountPath }}}
{{- end }}
{{- if .Values.backupStorage.filesSecret }}
- {name: backup-files, mountPath: /etc/pgbackrest/conf.d}
{{- end }}
{{- if .Values.tls.existingSecret }}
- {name: tls, mountPath: /etc/pgha-tls}
{{- end }}
- {name: scratch, mountPath: /run/pgha-backup, subPath: backup}
{{- include "pgha.mounts" . | nindent 0 }}
{{- with .Values.extraVolumeMounts }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- end }}
