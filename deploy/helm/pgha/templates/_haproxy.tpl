{{/* The files whose change requires a restart of HAProxy. */}}
{{- define "pgha.haproxyFiles" -}}
{{ tpl (.Files.Get "haproxy.cfg") . }}
{{ .Files.Get "pgha.lua" }}
{{- end }}

{{/* HAProxy and the container that sets its server addresses:
(list $ RESOURCES HAPROXY_LIFECYCLE ADDRESSES_LIFECYCLE MAX_LOCAL_CLIENTS) */}}
{{- define "pgha.haproxyContainers" -}}
{{- $ := first . }}{{ $resources := index . 1 }}{{ $stopHAProxy := index . 2 }}{{ $stopAddresses := index . 3 }}{{ $local := last . }}
{{- with $ -}}
- name: haproxy
  {{- include "pgha.container" (list $ $resources false) | nindent 2 }}
  command: [haproxy, -W, -db, -f, /etc/pgha/haproxy.cfg]
  env:
    {{- include "pgha.field" (list "POD_IP" "status.podIP") | nindent 4 }}
{{- with $local }}
    - {name: MAX_LOCAL_CLIENTS, value: {{ quote . }}}
{{- end }}
  ports:
    - {name: primary, containerPort: 5432}
    - {name: standbys, containerPort: 5433}
    - {name: metrics, containerPort: 7000}
  readinessProbe:
    httpGet: {path: /alive, port: metrics}
    periodSeconds: 5
  {{ $stopHAProxy }}
  volumeMounts:
    {{- include "pgha.mounts" . | nindent 4 }}
- name: addresses
  {{- include "pgha.container" (list $ (include "pgha.helperResources" (list $ $resources "10m") | fromJson) false) | nindent 2 }}
  # The proxies face the clients, so they have no credentials. They read the addresses from the agents.
  command:
    - pgha-agent
    - addresses
    - https://{{ include "pgha.name" . }}-agents:8008
    - /tmp/haproxy.sock
    - {{ print "--scope=" (include "pgha.scope" .) | quote }}
    - --ca-file=/etc/pgha-ca/ca.crt
{{- if .Values.tls.internal }}
    - --member-name={{ include "pgha.name" . }}-members
{{- end }}
  {{ $stopAddresses }}
  volumeMounts:
    - {name: ca, mountPath: /etc/pgha-ca}
    {{- include "pgha.mounts" . | nindent 4 }}
{{- end }}
{{- end }}

{{- define "pgha.haproxyVolumes" -}}
- name: ca
  secret:
    secretName: {{ include "pgha.internalTLS" . | default (include "pgha.clusterSecret" .) | quote }}
    items: [{key: ca.crt, path: ca.crt}]
{{- include "pgha.volumes" . | nindent 0 }}
{{- end }}
