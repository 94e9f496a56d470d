# Restores the first pod's volume from the archive. deploy/README.md has the steps.

# The claim that the StatefulSet would create. Keep its size and class the same as in kvd.yaml.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-kvd-0
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 10Gi }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: kvd-restore
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: restore
          image: kvd:local
          # Add the moment, such as --before=81240.2, and --timeline if there are several.
          args: [archive, restore, $(KVD_ARCHIVE), /data/node, --replace]
          envFrom:
            - secretRef: { name: kvd-archive }
          resources:
            requests: { cpu: 500m, memory: 1Gi }
            limits: { memory: 2Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
      volumes:
        - name: data
          persistentVolumeClaim: { claimName: data-kvd-0 }
