{{- /* Nothing here depends on the number of shards, so adding one restarts no pod. */}}
{{- $domain := include "kvd.domain" . }}
{{- $auth := .Values.auth }}
{{- $tls := .Values.tls }}
{{- $archive := .Values.archive }}
{{- /* `--reuse-values` leaves out the defaults that an earlier chart did not have. */}}
{{- $stopWait := .Values.stopWaitSeconds | default 3600 | int }}
{{- $secretKey := $auth.clusterSecretKey | default "cluster-secret" }}
{{- $scheme := ternary "HTTP" "HTTPS" (empty $tls.secret) }}
{{- range $number := until (int .Values.shards) }}
{{- $name := printf "%s-shard%d" (include "kvd.name" $) $number }}
{{- $labels := printf "%s\nkvd/shard: shard%d" (include "kvd.memberLabels" $) $number }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  serviceName: {{ include "kvd.name" $ }}-peers
  replicas: {{ int $.Values.members }}
  # No pod becomes ready alone. An update then ignores lower pods that are down; see preStop.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  template:
    metadata:
      labels:
        {{- $labels | nindent 8 }}
      {{- with $.Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "kvd.pod" $ | nindent 6 }}
      # The time for preStop, and a minute in which a leader transfers leadership and stops.
      terminationGracePeriodSeconds: {{ add $stopWait 60 }}
      affinity:
        podAntiAffinity:
          {{- $term := dict "topologyKey" $.Values.antiAffinity.topologyKey "labelSelector" (dict "matchLabels" (fromYaml $labels)) }}
          {{- if $.Values.antiAffinity.required }}
          requiredDuringSchedulingIgnoredDuringExecution:
            {{- list $term | toYaml | nindent 12 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                {{- toYaml $term | nindent 16 }}
          {{- end }}
      containers:
        - name: kvd
          {{- include "kvd.container" $ | nindent 10 }}
          args:
            - --name=$(POD)
            - --announce-{{ if $tls.secret }}tls-{{ end }}addr=$(POD).{{ $domain }}:6379
            - --raft-addr=[::]:19000
            {{- range $member := until (int $.Values.members) }}
            - --initial-members={{ $name }}-{{ $member }}={{ $name }}-{{ $member }}.{{ $domain }}:19000
            {{- end }}
            - --cluster-secret-file=/etc/kvd/auth/{{ $secretKey }}
            {{- with $auth.oldClusterSecretKey }}
            - --old-cluster-secret-file=/etc/kvd/auth/{{ . }}
            {{- end }}
            {{- with $auth.aclFileKey }}
            - --aclfile=/etc/kvd/auth/{{ . }}
            {{- end }}
            {{- if $tls.secret }}
            - --tls-raft={{ $tls.raft }}
            - --tls-auth-clients={{ if $tls.authClients }}yes{{ else }}no{{ end }}
            {{- end }}
            {{- range $setting, $value := $.Values.settings }}
            {{- range ternary $value (list $value) (kindIs "slice" $value) }}
            - {{ include "kvd.literal" (printf "--%s=%s" $setting (include "kvd.text" .)) }}
            {{- end }}
            {{- end }}
            - --directory=/data/node
          # Settings that are variables also serve subcommands under `kubectl exec`.
          env:
            - name: POD
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - { name: KVD_DEFAULT_LOG_FORMAT, value: json }
            - { name: KVD_REQUIREPASS_FILE, value: /etc/kvd/auth/password }
            - { name: KVD_HTTP_ADDR, value: "[::]:8379" }
            - { name: KVD_LOCAL_STOP_GRANT, value: "yes" }
            {{- if $tls.secret }}
            - { name: KVD_HTTP_TLS, value: "yes" }
            - { name: KVD_ADDR, value: "off" }
            - { name: KVD_TLS_ADDR, value: "[::]:6379" }
            - { name: KVD_TLS_CERT_FILE, value: /etc/kvd/tls/tls.crt }
            - { name: KVD_TLS_KEY_FILE, value: /etc/kvd/tls/tls.key }
            - { name: KVD_TLS_CA_CERT_FILE, value: /etc/kvd/tls/ca.crt }
            {{- else }}
            - { name: KVD_ADDR, value: "[::]:6379" }
            {{- end }}
            {{- if $archive.location }}
            - { name: KVD_ARCHIVE, value: {{ include "kvd.literal" $archive.location }} }
            {{- else if $archive.claim }}
            - { name: KVD_ARCHIVE, value: /archive }
            {{- end }}
            # Where `kvd import` spools, since the root is read-only.
            - { name: TMPDIR, value: /var/tmp }
            {{- range $variable, $value := $.Values.env }}
            - { name: {{ quote $variable }}, value: {{ include "kvd.literal" $value }} }
            {{- end }}
          {{- with $archive.secret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          ports:
            - { name: client, containerPort: 6379 }
            - { name: http, containerPort: 8379 }
            - { name: raft, containerPort: 19000 }
          # A pod keeps running while the quorum needs it. Pods stop one at a time, unless all are
          # deleted. An image before 0.7.0 refuses --or-all with code 2. The pause lets the Service
          # stop sending new clients.
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  - >-
                    timeout {{ $stopWait }} kvd health --wait-to-stop --or-all ||
                    ([ $? = 2 ] && timeout {{ $stopWait }} kvd health --wait-to-stop) &&
                    sleep 5
          # After a crash, an engine may check its files first.
          startupProbe:
            httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            failureThreshold: 900
            terminationGracePeriodSeconds: 60
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: {{ $scheme }} }
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: {{ $scheme }} }
            periodSeconds: 2
            timeoutSeconds: 4
          resources: {{ toJson $.Values.resources }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: spool, mountPath: /var/tmp }
            - { name: auth, mountPath: /etc/kvd/auth, readOnly: true }
            {{- if $tls.secret }}
            - { name: tls, mountPath: /etc/kvd/tls, readOnly: true }
            {{- end }}
            {{- if $archive.claim }}
            - { name: archive, mountPath: /archive }
            {{- end }}
      volumes:
        - name: spool
          emptyDir: {}
        {{- $keys := list $secretKey $auth.oldClusterSecretKey "password" $auth.aclFileKey $auth.jobPasswordKey }}
        {{- include "kvd.secretVolume" (dict "name" "auth" "secret" (include "kvd.authSecret" $) "keys" $keys) | nindent 8 }}
        {{- with $tls.secret }}
        {{- include "kvd.secretVolume" (dict "name" "tls" "secret" (quote .) "keys" (list "ca.crt" "tls.crt" "tls.key")) | nindent 8 }}
        {{- end }}
        {{- with $archive.claim }}
        - name: archive
          persistentVolumeClaim: { claimName: {{ quote . }} }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote $.Values.storage.size }} }
{{- end }}
