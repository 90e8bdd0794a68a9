{{/* The name of a role's Secret: (list $ ROLE). It must agree with Secrets.name in internal/feature/passwords. */}}
{{- define "pgha.roleSecret" -}}
{{- $ := first . -}}
{{ $.Values.roleSecrets.name | replace "{cluster}" (include "pgha.name" $) | replace "{role}" (last . | lower | replace "_" "-") }}
{{- end }}

{{/* The declaration file. A relative file name in init_sql is a key of initSQLConfigMap. */}}
{{- define "pgha.declaration" -}}
{{- $databases := list }}
{{- range deepCopy .Values.databases }}
{{- if regexMatch "^[^/;\n][^;\n]*\\.(?i:sql)$" (.init_sql | default "") }}{{ $_ := set . "init_sql" (print "/etc/pgha-sql/" .init_sql) }}{{ end }}
{{- $databases = append $databases . }}
{{- end }}
{{- toYaml (dict "roles" .Values.roles "databases" $databases) }}
{{- end }}

{{/* The keys of the section pgha for roles and databases. */}}
{{- define "pgha.declarationSettings" -}}
{{- $v := .Values }}{{ $name := include "pgha.name" . -}}
credentials:
  addresses: [{{ printf "%s:%d" ($v.roleSecrets.host | default (printf "%s.%s.svc" $name .Release.Namespace)) (int $v.roleSecrets.port) | quote }}]
  role_secret: {{ replace "{cluster}" $name $v.roleSecrets.name | quote }}
{{- if not $v.credentials.existingSecret }}
  member_secret: {{ include "pgha.credentials" . }}
{{- end }}
{{- if or $v.roles $v.databases }}
declaration: /etc/pgha/declaration.yml
{{- end }}
{{- end }}

{{/* The mistakes in roles and databases that the schema cannot find. The leader checks the rest against the server. */}}
{{- define "pgha.checkDeclaration" -}}
{{- $v := .Values }}{{ $errors := list }}{{ $seen := dict }}{{ $secrets := dict }}
{{- range $i, $role := $v.roles }}
{{- $path := printf "roles[%d].name" $i }}
{{- if hasKey $seen .name }}
{{- $errors = append $errors (list $path .name "duplicate role; merge the two entries") }}
{{- else if or (has .name (list ($v.credentials.username | default "postgres") "replicator" "public" "none")) (hasPrefix "pg_" .name) }}
{{- $errors = append $errors (list $path .name "the members or PostgreSQL use this name; remove the entry") }}
{{- else if has .name (list "pgha_monitor" "pgha_pooler") }}
{{- $errors = append $errors (list $path .name "pgha manages this role; remove the entry, or choose another name") }}
{{- else if .password }}
{{- $secret := include "pgha.roleSecret" (list $ .name) }}
{{- if or (gt (len $secret) 253) (not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$" $secret)) }}
{{- $errors = append $errors (list $path .name (printf "%s is not a valid name for a Secret; rename the role or change roleSecrets.name" $secret)) }}
{{- else if or (hasKey $secrets $secret) (has $secret (list (include "pgha.credentials" $) (include "pgha.initialCredentials" $) (include "pgha.clusterSecret" $))) }}
{{- $errors = append $errors (list $path .name (printf "the Secret %s is already in use; rename the role or change roleSecrets.name" $secret)) }}
{{- end }}
{{- $_ := set $secrets $secret true }}
{{- end }}
{{- $_ := set $seen .name true }}
{{- end }}
{{- $seen = dict }}
{{- if kindIs "map" $v.databases }}
{{- $errors = append $errors (list "databases" $v.databases "must be a list: [{name: …, owner: …}]") }}
{{- else }}
{{- range $i, $database := $v.databases }}
{{- if hasKey $seen .name }}{{ $errors = append $errors (list (printf "databases[%d].name" $i) .name "duplicate database; merge the two entries") }}{{ end }}
{{- $_ := set $seen .name true }}
{{- if and (regexMatch "^[^/;\n][^;\n]*\\.(?i:sql)$" (.init_sql | default "")) (not $v.initSQLConfigMap) }}
{{- $errors = append $errors (list (printf "databases[%d].init_sql" $i) .init_sql "names a file; set initSQLConfigMap, or give the SQL text") }}
{{- end }}
{{- end }}
{{- end }}
{{- toJson $errors }}
{{- end }}
