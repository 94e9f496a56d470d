{{- /* What the schema cannot express, or cannot explain. */}}
{{- $name := include "kvd.name" . }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,43}$" $name) }}
{{- fail (printf "the name %s must start with a letter, and have at most 44 characters and no dot" $name) }}
{{- end }}

{{- with .Values.archive }}
{{- if and .location .claim }}
{{- fail "set either archive.location or archive.claim" }}
{{- else if and .secret (not .location) }}
{{- fail "archive.secret needs archive.location" }}
{{- end }}
{{- end }}

{{- if and .Values.tls.authClients (not .Values.tls.secret) }}
{{- fail "tls.authClients needs tls.secret" }}
{{- end }}

{{- range $shard, $_ := .Values.rebalance.weights }}
{{- if ge (trimPrefix "shard" $shard | atoi) (int $.Values.shards) }}
{{- fail (printf "rebalance.weights names %s, which does not exist" $shard) }}
{{- end }}
{{- end }}

{{- $own := "^(name|dir|directory|config|bind|(tls-)?port|(announce-)?(tls-|raft-|http-)?addr|initial-members|join|(no|force)-bootstrap|(old-)?cluster-secret-file|requirepass(-file)?|aclfile|archive|http-tls|tls-(raft|cluster|auth-clients|(ca-)?cert-file|key-file))$" }}
{{- range $setting, $_ := .Values.settings }}
{{- if regexMatch $own $setting }}
{{- fail (printf "settings.%s conflicts with what the chart sets" $setting) }}
{{- end }}
{{- end }}
{{- range $variable, $_ := .Values.env }}
{{- if or (hasPrefix "KVD_" $variable) (has $variable (list "POD" "TMPDIR")) }}
{{- fail (printf "env.%s conflicts with what the chart sets; kvd's own settings go in `settings`" $variable) }}
{{- end }}
{{- end }}
