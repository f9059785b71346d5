# Three nodes on one machine. README.md has the commands.
name: kvstore

x-node: &node
  image: kvstore
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 1m
  read_only: true
  cap_drop: [ALL]
  healthcheck:
    test: [CMD, kvctl, status]
    interval: 5s
    timeout: 15s
    start_period: 5m

# kvctl takes the files from these variables too, in the health check and under 'exec'.
x-settings: &settings
  KVSTORE_SEEDS: kv1:7470,kv2:7470,kv3:7470
  KVSTORE_REJOIN: "true"
  KVSTORE_LISTEN: ":7470"
  KVSTORE_HTTP: ":7480"
  KVSTORE_REDIS: ":7479"
  KVSTORE_TLS_CA: /run/secrets/ca.crt
  KVSTORE_TLS_CERT: /run/secrets/tls.crt
  KVSTORE_TLS_KEY: /run/secrets/tls.key
  KVSTORE_CLUSTER_KEY_FILE: /run/secrets/cluster-key
  KVSTORE_TOKEN_FILE: /run/secrets/token
  KVSTORE_ADMIN_TOKEN_FILE: /run/secrets/admin-token
  KVSTORE_GRANTS: /run/secrets/grants.yaml

# The whole directory is mounted. A container keeps the old content of a single file that an editor replaces.
x-secrets: &secrets ./secrets/node:/run/secrets:ro

services:
  kv1:
    <<: *node
    environment:
      <<: *settings
      KVSTORE_NODE_ID: kv1
      KVSTORE_ADVERTISE: kv1:7470
    volumes: ["kv1:/var/lib/kvstore", *secrets]
    ports: ["127.0.0.1:7480:7480"]
  kv2:
    <<: *node
    environment:
      <<: *settings
      KVSTORE_NODE_ID: kv2
      KVSTORE_ADVERTISE: kv2:7470
    volumes: ["kv2:/var/lib/kvstore", *secrets]
    ports: ["127.0.0.1:7481:7480"]
  kv3:
    <<: *node
    environment:
      <<: *settings
      KVSTORE_NODE_ID: kv3
      KVSTORE_ADVERTISE: kv3:7470
    volumes: ["kv3:/var/lib/kvstore", *secrets]
    ports: ["127.0.0.1:7482:7480"]

volumes:
  kv1:
  kv2:
  kv3:
