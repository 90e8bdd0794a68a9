{{/* Code generated from internal/config/settings.go by `make gen`. DO NOT EDIT. */}}
{{- define "pgha.settingsSchema" -}}
ttl:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a whole number of seconds without a unit, from 3 to 3600
  least: 3
  most: 3600
  fractions: false
loop_wait:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a whole number of seconds without a unit, at least 1
  least: 1
  most: 31536000
  fractions: false
retry_timeout:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a whole number of seconds without a unit, at least 1
  least: 1
  most: 31536000
  fractions: false
pause:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
maximum_lag_on_failover:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a number of bytes without a unit (1MB is 1048576), at least 0
  least: 0
  most: 2251799812636672
  fractions: false
check_timeline:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
max_timelines_history:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a whole number, at least 0
  least: 0
  most: 2251799812636672
  fractions: false
primary_start_timeout:
  pattern: '(?i)^"? *(\+?((\d+\.?\d*|\.\d+) *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds or a time such as 700ms or 5min, at least 0
  least: 0
  most: 31536000
  fractions: true
master_start_timeout:
  pattern: '(?i)^"? *(\+?((\d+\.?\d*|\.\d+) *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds or a time such as 700ms or 5min, at least 0
  least: 0
  most: 31536000
  fractions: true
primary_stop_timeout:
  pattern: '(?i)^"? *(\+?((\d+\.?\d*|\.\d+) *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds or a time such as 700ms or 5min, at least 0
  least: 0
  most: 31536000
  fractions: true
master_stop_timeout:
  pattern: '(?i)^"? *(\+?((\d+\.?\d*|\.\d+) *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds or a time such as 700ms or 5min, at least 0
  least: 0
  most: 31536000
  fractions: true
failsafe_mode:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
pgha.failover_timeout:
  pattern: '(?i)^"? *(\+?((\d+\.?\d*|\.\d+) *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds or a time such as 700ms or 5min, at least 300ms
  least: 0.3
  most: 31536000
  fractions: true
pgha.stall_timeout:
  pattern: '(?i)^"? *(\+?((\d+\.?\d*|\.\d+) *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds or a time such as 700ms or 5min, at least 0
  least: 0
  most: 31536000
  fractions: true
pgha.failover_backoff:
  pattern: '(?i)^"? *(\+?((\d+\.?\d*|\.\d+) *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds or a time such as 700ms or 5min, at least 0
  least: 0
  most: 31536000
  fractions: true
pgha.failover_method:
  pattern: '(?i)^"? *(quorum|time) *"?$'
  remedy: expected quorum or time
synchronous_mode_strict:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
synchronous_mode:
  pattern: '(?i)^"? *(off|false|no|0|on|true|yes|1|quorum) *"?$'
  remedy: expected off, on or quorum
synchronous_node_count:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a whole number, at least 1
  least: 1
  most: 2251799812636672
  fractions: false
maximum_lag_on_syncnode:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a number of bytes without a unit (1MB is 1048576), at least -1
  least: -1
  most: 2251799812636672
  fractions: false
member_slots_ttl:
  pattern: '(?i)^"? *(\+?((\d+\.?\d*|\.\d+) *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds or a time such as 700ms or 5min, at least 0
  least: 0
  most: 31536000
  fractions: true
pgha.require_login:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
pgha.tune:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
pgha.postgres_version:
  pattern: '(?i)^"? *(\d+) *"?$'
  remedy: expected a major version, from 14 to 99
  least: 14
  most: 99
  fractions: false
pgha.upgrade_keep_standby:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
pgha.auto_restart:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
pgha.prewarm:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0|\+?((\d+\.?\d*|\.\d+) *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected true, false or a number of seconds, from 0 to 90
  least: 0
  most: 90
  fractions: true
pgha.proxy:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
postgresql:
  pattern: '^[{]'
  remedy: expected a mapping
{{- end }}

{{- define "pgha.documentStoreTTL" -}}
least: 5
remedy: expected at least 5 with Kubernetes or ZooKeeper as the consensus store; only etcd supports a shorter ttl
{{- end }}
