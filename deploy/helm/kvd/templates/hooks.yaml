{{- $name := include "kvd.name" . -}}
# A hook that runs before an upgrade or a rollback still reads the deployed version of this.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-pods
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
data:
  pods: {{ include "kvd.pods" . }}
---
{{- $source := dict "name" (print $name "-pods") "key" "pods" "optional" true }}
{{- $deployed := dict "name" "DEPLOYED" "valueFrom" (dict "configMapKeyRef" $source) }}
{{- $kept := dict "name" "KEPT" "value" (include "kvd.pods" .) }}
{{ include "kvd.job" (dict "root" . "name" "check-removals" "hooks" "pre-upgrade,pre-rollback" "retries" 0 "env" (list $deployed $kept)) }}

{{- if gt (int .Values.shards) 1 }}
{{- $shards := list }}
{{- range $shard := untilStep 1 (int .Values.shards) 1 }}
{{- $word := printf "shard%d" $shard }}
{{- range $member := until (int $.Values.members) }}
{{- $word = printf "%s,%s-shard%d-%d.%s:6379" $word $name $shard $member (include "kvd.domain" $) }}
{{- end }}
{{- $shards = append $shards $word }}
{{- end }}

{{- $rebalance := "" }}
{{- if .Values.rebalance.enabled }}
{{- $rebalance = "rebalance" }}
{{- with .Values.rebalance.rate }}
{{- $rebalance = print $rebalance " --rate=" (include "kvd.text" .) }}
{{- end }}
{{- range $shard, $weight := .Values.rebalance.weights }}
{{- $rebalance = print $rebalance " --weight=" $shard "=" (include "kvd.text" $weight) }}
{{- end }}
{{- end }}
---
{{- $env := list (dict "name" "SHARDS" "value" (join " " $shards)) (dict "name" "REBALANCE" "value" $rebalance) }}
{{ include "kvd.job" (dict "root" . "name" "add-shards" "hooks" "post-install,post-upgrade,post-rollback" "retries" 1 "env" $env) }}
{{- end }}
