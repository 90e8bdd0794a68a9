{{- $name := include "pgha.name" . }}{{ $tls := .Values.tls }}
{{- $serverOnly := and $tls.existingSecret (not $tls.internal) -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "pgha.metadata" (list $ "member" "") | nindent 2 }}
data:
  store: {{ include "pgha.store" . | quote }}
  secrets.json: {{ include "pgha.secretPlan" . | quote }}
  pgha.yml: |
    scope: {{ include "pgha.scope" . | quote }}
    restapi:
      listen: 0.0.0.0:8008
{{- if eq .Values.store.type "kubernetes" }}
    kubernetes:
      namespace: {{ quote .Release.Namespace }}
      labels: {app.kubernetes.io/instance: {{ quote .Release.Name }}, pgha/cluster: {{ quote $name }}}
{{- else if eq .Values.store.type "zookeeper" }}
    zookeeper: {{ toJson .Values.store.zookeeper }}
{{- else }}
    etcd3:
{{- with .Values.etcd.srv }}
      srv: {{ quote . }}
{{- else }}
      hosts: {{ include "pgha.etcdHosts" . }}
{{- end }}
{{- if include "pgha.etcdTLS" . }}
      protocol: https
      cacert: /etc/pgha-etcd-tls/ca.crt
      cert: /etc/pgha-etcd-tls/tls.crt
      key: /etc/pgha-etcd-tls/tls.key
{{- end }}
{{- end }}
    postgresql:
      listen: "*:5432"
      bin_name: {initdb: pgha-initdb} # adds the default collation, and needs no entry in /etc/passwd
      parameters:
        unix_socket_directories: /run/postgresql
        ssl_ca_file: {{ print (include "pgha.tlsDirectory" .) "/ca.crt" | quote }}
{{- if $serverOnly }}
        ssl: "on"
        ssl_cert_file: /etc/pgha-tls/tls.crt
        ssl_key_file: /etc/pgha-tls/tls.key
{{- end }}
{{- if .Values.walPersistence.enabled }}
      basebackup: [{waldir: /var/lib/postgresql/wal/pg_wal}]
{{- end }}
    bootstrap:
      initdb: {{ toJson (ternary (append .Values.initdb (dict "waldir" "/var/lib/postgresql/wal/pg_wal")) .Values.initdb .Values.walPersistence.enabled) }}
      post_bootstrap: /usr/lib/pgha/post-bootstrap
{{- with .Values.dataSource }}
      data_source: {{- toYaml . | nindent 8 }}
{{- end }}
      dcs: {{- include "pgha.settings" . | nindent 8 }}
    pgha:
{{- if ne .Values.store.type "etcd" }}
      installation: {{ printf "%s/%s" .Release.Namespace $name | quote }}
      # A Lease or a znode is easier to lose than a volume, so every volume is inspected before initdb runs.
      bootstrap_members: {{ include "pgha.memberNames" . | fromJsonArray | len }}
{{- end }}
      ui: {{ .Values.ui | default "off" | quote }}
      tls:
        {{- include "pgha.tlsSettings" . | nindent 8 }}
        etcd: {{ ne (include "pgha.deploysEtcd" .) "" }}
        postgresql: {{ not $serverOnly }}
{{- if not $tls.internal }}
{{- $hosts := $tls.hosts }}
{{- range $suffix := list "" "-primary" "-replica" }}{{ range list "" ".%s" ".%s.svc" ".%s.svc.cluster.local" }}
{{- $hosts = append $hosts (print $name $suffix (replace "%s" $.Release.Namespace .)) }}
{{- end }}{{ end }}
        hosts: {{ toJson $hosts }}
{{- end }}
      kubernetes:
        role_label: {{ quote .Values.roleLabel.name }}
        leader_label_value: {{ quote .Values.roleLabel.primary }}
        follower_label_value: {{ quote .Values.roleLabel.replica }}
        stateful_sets: {{ include "pgha.statefulSets" . }}
        store: {{ include "pgha.store" . | quote }}
        proxy: {{ include "pgha.name" . }}-proxy # also without proxies, so that running members find new ones
      declared: {{- include "pgha.settings" . | nindent 8 }}
      {{- include "pgha.declarationSettings" . | nindent 6 }}
{{- if or .Values.roles .Values.databases }}
  declaration.yml: |
    {{- include "pgha.declaration" . | nindent 4 }}
{{- end }}
  # During an upgrade, the pods of earlier charts mount this key, and could not restart their container without it.
  admin.sh: ""
{{- if include "pgha.passwd" . }}
  passwd: |
    {{ include "pgha.passwd" . }}
{{- end }}
{{- if include "pgha.deploysEtcd" . }}
  etcd.yml: |
    scope: {{ include "pgha.scope" . | quote }}
    pgha:
      tls:
        {{- include "pgha.tlsSettings" . | nindent 8 }}
      etcd:
        enabled: true
        data_dir: /var/lib/pgha/etcd
        listen_client: 0.0.0.0:2379
        listen_peer: 0.0.0.0:2380
        seeds: {{ include "pgha.etcdHosts" . }}
        remove_unlisted: true
{{- end }}
{{- if include "pgha.usesHAProxy" . }}
  haproxy.cfg: |
    {{- tpl (.Files.Get "haproxy.cfg") . | nindent 4 }}
  pgha.lua: |
    {{- .Files.Get "pgha.lua" | nindent 4 }}
{{- end }}
