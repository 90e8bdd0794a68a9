{{/* Code generated from internal/config/settings.go by `make gen`. DO NOT EDIT. */}}
{{- define "pgha.settingsSchema" -}}
ttl:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a number of seconds without a unit
loop_wait:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a number of seconds without a unit
retry_timeout:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a number of seconds without a unit
maximum_lag_on_failover:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a whole number without a unit
check_timeline:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
maximum_lag_on_syncnode:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a whole number without a unit
max_timelines_history:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a whole number without a unit
primary_start_timeout:
  pattern: '(?i)^"? *(([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)? *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds, or a time such as 700ms or 5min
master_start_timeout:
  pattern: '(?i)^"? *(([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)? *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds, or a time such as 700ms or 5min
primary_stop_timeout:
  pattern: '(?i)^"? *(([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)? *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds, or a time such as 700ms or 5min
master_stop_timeout:
  pattern: '(?i)^"? *(([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)? *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds, or a time such as 700ms or 5min
synchronous_mode:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0|quorum) *"?$'
  remedy: expected on, off or quorum
synchronous_mode_strict:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
synchronous_node_count:
  pattern: '(?i)^"? *([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?) *"?$'
  remedy: expected a whole number without a unit
failsafe_mode:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
pause:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
member_slots_ttl:
  pattern: '(?i)^"? *(([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)? *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds, or a time such as 700ms or 5min
pgha.failover_timeout:
  pattern: '(?i)^"? *(([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)? *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds, or a time such as 700ms or 5min
pgha.stall_timeout:
  pattern: '(?i)^"? *(([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)? *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds, or a time such as 700ms or 5min
pgha.failover_backoff:
  pattern: '(?i)^"? *(([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)? *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected a number of seconds, or a time such as 700ms or 5min
pgha.failover_method:
  pattern: '(?i)^"(quorum|time)"$'
  remedy: expected quorum or time
pgha.require_login:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
pgha.tune:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
pgha.auto_restart:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
pgha.prewarm:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0|([-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)? *(ns|us|µs|ms|s|sec|m|min|h|d)?)+) *"?$'
  remedy: expected true, false or a time such as 30s
pgha.postgres_version:
  pattern: '^"?\d\d"?$'
  remedy: expected a major version
pgha.upgrade_keep_standby:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
pgha.proxy:
  pattern: '(?i)^"? *(true|false|on|off|yes|no|1|0) *"?$'
  remedy: expected true or false
postgresql:
  pattern: '^[{]'
  remedy: expected a mapping
{{- end }}
