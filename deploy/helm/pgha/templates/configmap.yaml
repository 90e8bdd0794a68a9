{{- $tls := include "pgha.internalTLS" . -}}
apiVersion: v1
kind: ConfigMap
metadata: {{- include "pgha.metadata" (list $ "member" "") | nindent 2 }}
data:
  pgha.yml: |
    scope: {{ include "pgha.scope" . | quote }}
    restapi:
      listen: 0.0.0.0:8008
{{- if $tls }}
      certfile: /etc/pgha-tls/tls.crt
      keyfile: /etc/pgha-tls/tls.key
    ctl:
      insecure: true # the certificate cannot list pod IP addresses
{{- end }}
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
    postgresql:
      listen: "*:5432"
      parameters:
        unix_socket_directories: /run/postgresql
{{- if .Values.tls.existingSecret }}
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
      kubernetes:
        role_label: {{ quote .Values.roleLabel.name }}
        leader_label_value: {{ quote .Values.roleLabel.primary }}
        follower_label_value: {{ quote .Values.roleLabel.replica }}
{{- if .Values.proxy.enabled }}
        proxy: {{ include "pgha.name" . }}-proxy
{{- end }}
      declared: {{- include "pgha.settings" . | nindent 8 }}
  # Runs once at bootstrap and creates an application role without superuser privileges.
  admin.sh: |
    psql --no-psqlrc --quiet --set ON_ERROR_STOP=1 --set "database=$POSTGRES_DB" "$1" <<'SQL'
    \set password ''
    \getenv password ADMIN_PASSWORD
    SELECT :'password' <> '' AND to_regrole('admin') IS NULL AS wanted \gset
    \if :wanted
    CREATE ROLE admin LOGIN CREATEDB CREATEROLE PASSWORD :'password';
    ALTER DATABASE :"database" OWNER TO admin;
    \endif
    SQL
{{- if ne (int .Values.user.uid) 999 }}
  passwd: |
    postgres:x:{{ int64 .Values.user.uid }}:{{ int64 .Values.user.gid }}::/var/lib/postgresql:/bin/bash
{{- end }}
{{- if include "pgha.deploysEtcd" . }}
  etcd.yml: |
    scope: {{ include "pgha.scope" . | quote }}
    pgha:
      etcd:
        enabled: true
        data_dir: /var/lib/pgha/etcd
        listen_client: 0.0.0.0:2379
        listen_peer: 0.0.0.0:2380
        join: {{ include "pgha.etcdHosts" . }}
{{- if $tls }}
        certfile: /etc/pgha-etcd-tls/tls.crt
        keyfile: /etc/pgha-etcd-tls/tls.key
        cafile: /etc/pgha-etcd-tls/ca.crt
        peer_certfile: /etc/pgha-etcd-tls/tls.crt
        peer_keyfile: /etc/pgha-etcd-tls/tls.key
        peer_cafile: /etc/pgha-etcd-tls/ca.crt
{{- end }}
{{- end }}
{{- if .Values.proxy.enabled }}
  haproxy.cfg: |
    {{- tpl (.Files.Get "haproxy.cfg") . | nindent 4 }}
{{- end }}
