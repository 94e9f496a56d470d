# Three nodes. deploy/README.md shows how to create the Secret and the image.

# Stable names for the members. They must resolve before a pod is ready, which needs a quorum.
apiVersion: v1
kind: Service
metadata:
  name: kvd-peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: kvd
  ports:
    - { name: raft, port: 19000 }
    - { name: http, port: 8379 }
---
# For clients: any ready member serves reads and writes.
apiVersion: v1
kind: Service
metadata:
  name: kvd
spec:
  selector:
    app.kubernetes.io/name: kvd
  ports:
    - { name: client, port: 6379 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvd
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: kvd
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvd
spec:
  serviceName: kvd-peers
  replicas: 3
  # No pod becomes ready alone. An update then ignores lower pods that are down; see preStop.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: kvd
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvd
    spec:
      automountServiceAccountToken: false
      # The links' variables would start with KVD_, like kvd's settings.
      enableServiceLinks: false
      # The time for preStop, and a minute in which a leader transfers leadership and stops.
      terminationGracePeriodSeconds: 3660
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: kvd
      containers:
        - name: kvd
          image: kvd:local
          args:
            - --name=$(POD)
            - --addr=[::]:6379
            - --announce-addr=$(POD).kvd-peers.$(NAMESPACE).svc:6379
            - --raft-addr=[::]:19000
            - --initial-members=kvd-0=kvd-0.kvd-peers:19000
            - --initial-members=kvd-1=kvd-1.kvd-peers:19000
            - --initial-members=kvd-2=kvd-2.kvd-peers:19000
            - --cluster-secret-file=/etc/kvd/cluster-secret
            - --old-cluster-secret-file=/etc/kvd/old-cluster-secret
            - --log-format=json
            - /data/node
          env:
            - name: POD
              valueFrom:
                fieldRef: { fieldPath: metadata.name }
            - name: NAMESPACE
              valueFrom:
                fieldRef: { fieldPath: metadata.namespace }
            # As variables, these also serve subcommands in the pod.
            - name: KVD_HTTP_ADDR
              value: "[::]:8379"
            - name: KVD_REQUIREPASS_FILE
              value: /etc/kvd/password
            - name: KVD_LOCAL_STOP_GRANT
              value: "yes"
            # Where `kvd import` spools, since the root is read-only.
            - name: TMPDIR
              value: /var/tmp
          # KVD_ARCHIVE and the AWS_* variables, if the cluster has an archive.
          envFrom:
            - secretRef: { name: kvd-archive, optional: true }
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
                    timeout 3600 kvd health --wait-to-stop --or-all ||
                    ([ $? = 2 ] && timeout 3600 kvd health --wait-to-stop) &&
                    sleep 5
          # After a crash, an engine may check its files first.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 2
            failureThreshold: 900
            terminationGracePeriodSeconds: 60
          livenessProbe:
            httpGet: { path: /livez, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 2
            timeoutSeconds: 4
          # The memory budget is half of the limit.
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: spool, mountPath: /var/tmp }
            - { name: secrets, mountPath: /etc/kvd, readOnly: true }
      volumes:
        - name: spool
          emptyDir: {}
        - name: secrets
          secret: { secretName: kvd }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
