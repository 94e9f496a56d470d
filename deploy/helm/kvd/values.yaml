# docs/operate/helm.md has the steps.

image:
  # Build deploy/docker/Dockerfile, and push it to your registry.
  repository: kvd
  tag: local
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Each shard is a StatefulSet. With more than one, clients must be Redis Cluster clients.
shards: 1
# In each shard.
members: 3
# How long a deleted pod keeps running while its shard's quorum needs it.
stopWaitSeconds: 3600

# With several shards, a Job adds the new ones after each install, upgrade and rollback.
rebalance:
  # Whether it then evens out the slots. That undoes moves that were made by hand.
  enabled: true
  # Maximum bytes to move per second, such as 10mb.
  rate: ""
  # Shares other than 1, such as {shard2: 2}.
  weights: {}

auth:
  # The Secret with the keys cluster-secret and password. By default it is named like the Service.
  secret: ""
  # The keys of that Secret that hold the cluster secret and, during a rotation, the old one.
  clusterSecretKey: cluster-secret
  oldClusterSecretKey: ""
  # The key of that Secret that holds an ACL file with the first users.
  aclFileKey: ""
  # The login of the Jobs: a user, and the key of that Secret that holds its password.
  # A new shard must accept it too, so a user other than default must be in the ACL file.
  jobUser: default
  jobPasswordKey: password

tls:
  # A Secret with the keys tls.crt, tls.key and ca.crt. All ports then use TLS.
  secret: ""
  # Whether clients must present a certificate. The Jobs then present the members'.
  authClients: false
  # Between members. A running cluster turns TLS on with `prefer`, and then changes to `require`.
  raft: require

# Either a bucket or a claim. All shards share it.
archive:
  # s3://BUCKET/PREFIX
  location: ""
  # A Secret with the bucket's AWS_* variables. Without it, the service account needs a role.
  secret: ""
  # An existing ReadWriteMany claim.
  claim: ""

# Further settings of every node, such as {backup-interval: 24h, backend-opt: [cache_size=64mb]}.
settings: {}
# Further variables of every node, such as {AWS_REGION: eu-west-1}.
env: {}

# A node's memory budget is half of its limit, unless `settings` has maxmemory.
resources:
  requests: { cpu: 500m, memory: 1Gi }
  limits: { memory: 2Gi }
jobResources:
  requests: { cpu: 100m, memory: 64Mi }
  limits: { memory: 256Mi }

# Each member's volume. Kubernetes refuses to change these in an upgrade.
storage:
  size: 10Gi
  className: ""

# Keeps the members of a shard apart.
antiAffinity:
  # Whether a pod stays pending rather than share a place with another member.
  required: false
  topologyKey: kubernetes.io/hostname

nodeSelector: {}
tolerations: []
priorityClassName: ""
serviceAccountName: ""
podAnnotations: {}

# The image's user.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
