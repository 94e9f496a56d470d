{{/* The client Service's name, and the start of all other names. */}}
{{- define "kvd.name" -}}
{{- if contains "kvd" .Release.Name }}{{ .Release.Name }}{{ else }}{{ .Release.Name }}-kvd{{ end }}
{{- end }}

{{/* What follows a pod's name in its host name. One wildcard certificate covers all shards. */}}
{{- define "kvd.domain" -}}
{{ include "kvd.name" . }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The members' pods, separated by spaces. */}}
{{- define "kvd.pods" -}}
{{- $pods := list }}
{{- range $shard := until (int .Values.shards) }}
{{- range $member := until (int $.Values.members) }}
{{- $pods = append $pods (printf "%s-shard%d-%d" (include "kvd.name" $) $shard $member) }}
{{- end }}
{{- end }}
{{- join " " $pods }}
{{- end }}

{{- define "kvd.labels" -}}
app.kubernetes.io/name: kvd
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{/* Selects the members of all shards, but not the Jobs. */}}
{{- define "kvd.memberLabels" -}}
{{ include "kvd.labels" . }}
app.kubernetes.io/component: member
{{- end }}

{{/* A value as kvd reads it. Helm alone would print a million as 1e+06. */}}
{{- define "kvd.text" -}}
{{- if kindIs "string" . }}{{ . }}
{{- else if kindIs "bool" . }}{{ ternary "yes" "no" . }}
{{- else }}{{ toJson . }}
{{- end }}
{{- end }}

{{/* An argument or a variable's value, in which neither YAML nor Kubernetes interprets anything. */}}
{{- define "kvd.literal" -}}
{{ replace "$" "$$" . | toJson }}
{{- end }}

{{/* The fields of a pod that the members and the Jobs share. */}}
{{- define "kvd.pod" -}}
automountServiceAccountToken: false
# The links' variables would start with KVD_, like kvd's settings.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- range $field := list "nodeSelector" "tolerations" "priorityClassName" "serviceAccountName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The same for a container. */}}
{{- define "kvd.container" -}}
image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{- define "kvd.authSecret" -}}
{{ .Values.auth.secret | default (include "kvd.name" .) | quote }}
{{- end }}

{{/* A volume of a Secret's keys. A pod does not start while one is missing. */}}
{{- define "kvd.secretVolume" -}}
- name: {{ .name }}
  secret:
    secretName: {{ .secret }}
    defaultMode: 288 # 0440
    items:
      {{- range .keys | compact | uniq }}
      - { key: {{ quote . }}, path: {{ quote . }} }
      {{- end }}
{{- end }}
