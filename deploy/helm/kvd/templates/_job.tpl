{{/* A hook that runs files/NAME.sh. It takes root, name, hooks, retries and env. */}}
{{- define "kvd.job" -}}
{{- $root := .root }}
{{- $auth := $root.Values.auth }}
{{- $tls := $root.Values.tls -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kvd.name" $root }}-{{ .name }}
  namespace: {{ quote $root.Release.Namespace }}
  labels:
    {{- include "kvd.labels" $root | nindent 4 }}
  annotations:
    helm.sh/hook: {{ .hooks }}
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  backoffLimit: {{ .retries }}
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "kvd.labels" $root | nindent 8 }}
        app.kubernetes.io/component: {{ .name }}
    spec:
      restartPolicy: Never
      {{- include "kvd.pod" $root | nindent 6 }}
      containers:
        - name: {{ .name }}
          {{- include "kvd.container" $root | nindent 10 }}
          command:
            - sh
            - -c
            - |
              {{- $root.Files.Get (printf "files/%s.sh" .name) | trim | replace "$" "$$" | nindent 14 }}
            - {{ .name }}
          args:
            {{- if ne $auth.jobUser "default" }}
            - {{ include "kvd.literal" (print "--user=" $auth.jobUser) }}
            {{- end }}
            - --password-file=/etc/kvd/auth/{{ $auth.jobPasswordKey }}
            {{- if $tls.secret }}
            - --tls-ca-cert-file=/etc/kvd/tls/ca.crt
            {{- end }}
            {{- if $tls.authClients }}
            - --tls-cert-file=/etc/kvd/tls/tls.crt
            - --tls-key-file=/etc/kvd/tls/tls.key
            {{- end }}
          env:
            - name: SEED
              value: {{ include "kvd.name" $root }}.{{ $root.Release.Namespace }}.svc:6379
            {{- toYaml .env | nindent 12 }}
          resources: {{ toJson $root.Values.jobResources }}
          volumeMounts:
            - { name: auth, mountPath: /etc/kvd/auth, readOnly: true }
            {{- if $tls.secret }}
            - { name: tls, mountPath: /etc/kvd/tls, readOnly: true }
            {{- end }}
      volumes:
        {{- include "kvd.secretVolume" (dict "name" "auth" "secret" (include "kvd.authSecret" $root) "keys" (list $auth.jobPasswordKey)) | nindent 8 }}
        {{- if $tls.secret }}
        {{- $keys := list "ca.crt" }}
        {{- if $tls.authClients }}{{ $keys = list "ca.crt" "tls.crt" "tls.key" }}{{ end }}
        {{- include "kvd.secretVolume" (dict "name" "tls" "secret" (quote $tls.secret) "keys" $keys) | nindent 8 }}
        {{- end }}
{{- end }}
