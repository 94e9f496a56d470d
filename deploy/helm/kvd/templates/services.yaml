# Stable names for the members. They must resolve before a pod is ready, which needs a quorum.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvd.name" . }}-peers
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "kvd.memberLabels" . | nindent 4 }}
  ports:
    - { name: client, port: 6379 }
    - { name: http, port: 8379 }
    - { name: raft, port: 19000 }
---
# For clients. It selects only shard0, because a new shard accepts any key until it has been added.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kvd.name" . }}
  namespace: {{ quote .Release.Namespace }}
  labels:
    {{- include "kvd.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "kvd.memberLabels" . | nindent 4 }}
    kvd/shard: shard0
  ports:
    - { name: client, port: 6379 }
