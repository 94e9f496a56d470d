# Three nodes on one machine. deploy/README.md shows how to create the secrets.
name: kvd

x-node: &node
  build:
    context: ../..
    dockerfile: deploy/docker/Dockerfile
  environment:
    KVD_ADDR: 0.0.0.0:6379
    KVD_HTTP_ADDR: 0.0.0.0:8379
    KVD_LOCAL_STOP_GRANT: 1
    KVD_RAFT_ADDR: 0.0.0.0:19000
    KVD_INITIAL_MEMBERS: kvd-0=kvd-0:19000,kvd-1=kvd-1:19000,kvd-2=kvd-2:19000
    KVD_CLUSTER_SECRET_FILE: /run/secrets/cluster-secret
    KVD_REQUIREPASS_FILE: /run/secrets/password
  secrets: [cluster-secret, password]
  healthcheck:
    # Asks /readyz at KVD_HTTP_ADDR, which needs no login and fails without a quorum.
    test: [CMD, kvd, health]
    interval: 5s
    start_period: 1m
  # `kvd import` spools in the volume /var/tmp.
  read_only: true
  cap_drop: [ALL]
  restart: unless-stopped
  stop_grace_period: 1m

services:
  kvd-0:
    <<: *node
    command: [--name=kvd-0, /data]
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:8379:8379"]
    volumes: ["data-0:/data", /var/tmp]
  kvd-1:
    <<: *node
    command: [--name=kvd-1, /data]
    ports: ["127.0.0.1:6380:6379", "127.0.0.1:8380:8379"]
    volumes: ["data-1:/data", /var/tmp]
  kvd-2:
    <<: *node
    command: [--name=kvd-2, /data]
    ports: ["127.0.0.1:6381:6379", "127.0.0.1:8381:8379"]
    volumes: ["data-2:/data", /var/tmp]

volumes:
  data-0:
  data-1:
  data-2:

# podman-compose takes a path without ./ for the name of a volume.
secrets:
  cluster-secret:
    file: ./secrets/cluster-secret
  password:
    file: ./secrets/password
