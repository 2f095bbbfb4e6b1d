# A secured cluster on one host: three replicas, a dispatcher and two nodes. See docs/operate/kubernetes.md.
#
#   docker compose up --detach --wait
#   docker compose run --rm metactl run submit --wait /opt/metastore/examples/hello.jar
#
# The REST API and the console are at https://localhost:8081, and the store's ports are not published. Fetch the CA and a token:
#
#   docker compose run --rm -T --entrypoint cat metactl /etc/metastore/admin/ca.crt > ca.crt
#   docker compose run --rm metactl token create me --role submitter
#
# The `init` service, the only one that runs as root, issues the certificates. Renew them within a year:
#
#   docker compose run --rm --entrypoint metactl init cluster cert renew
#   docker compose run --rm init
#
# To set a config key, add its METASTORED_ variable to the service. METASTORE_PORT and METASTORE_IMAGE select another host port
# or image. `docker compose down --volumes` deletes the data and the CA.
name: metastore

x-container: &container
  image: ${METASTORE_IMAGE:-metastore:0.8.0}
  # No image is published: the `init` service builds it, unless it exists already.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-health: &health
  interval: 5s
  timeout: 5s
  start_period: 1m

x-server: &server
  <<: *container
  restart: unless-stopped
  # A node needs jobmaster.stop-timeout (10 s) plus 7 s to stop its jobs.
  stop_grace_period: 30s
  tmpfs: ["/tmp:exec,mode=1777"]
  depends_on:
    init: {condition: service_completed_successfully}
  environment:
    METASTORED_CONFIG: /var/lib/metastore/config.toml

x-replica: &replica
  <<: *server
  command: [replica]
  healthcheck:
    <<: *health
    test: [CMD, curl, --fail, --silent, --insecure, "https://localhost:2379/readyz"]

# Compose stops these before the replicas, so that they can release their leases.
x-member: &member
  <<: *server
  depends_on: [replica-1, replica-2, replica-3]

x-node: &node
  <<: *member
  command: [jobmaster, --set=job.sandbox.mode=confined]
  healthcheck:
    <<: *health
    test: [CMD, curl, --fail, --silent, --insecure, "https://localhost:8092/readyz"]

services:
  # Runs `metactl cluster init` once, and at every start copies each process's files to that process's volume.
  # It is root only to hand over the new volumes.
  init:
    <<: *container
    build: ..
    user: "0:0"
    cap_add: [CHOWN, DAC_OVERRIDE, FOWNER]
    network_mode: none
    environment:
      METASTORE_SECURE_DIR: /cluster/secure
    entrypoint: [bash, -euc]
    command:
      - |
        [ -e /cluster/secure/cluster.json ] || metactl cluster init \
          --replicas replica-1=replica-1,replica-2=replica-2,replica-3=replica-3 \
          --dispatchers dispatcher-1=dispatcher-1 --rest-names localhost,127.0.0.1 \
          --jobmasters node-1=node-1,node-2=node-2 --secrets-dir /var/lib/metastore/secrets
        for from in /cluster/secure/processes/*; do
          name=$${from##*/}
          install -d -o 10001 -g 10001 /volumes/$$name /volumes/$$name/secrets /volumes/$$name/secrets/$$name
          install -o 10001 -g 10001 -m 600 $$from/*.crt $$from/*.key $$from/crl.pem /volumes/$$name/secrets/$$name
          install -o 10001 -g 10001 -m 600 $$from/config.toml /volumes/$$name
        done
        install -o 10001 -g 10001 -m 600 /cluster/secure/users/admin/* /volumes/admin
    volumes:
      - cluster:/cluster
      - admin:/volumes/admin
      - replica-1:/volumes/replica-1
      - replica-2:/volumes/replica-2
      - replica-3:/volumes/replica-3
      - dispatcher-1:/volumes/dispatcher-1
      - node-1:/volumes/node-1
      - node-2:/volumes/node-2

  replica-1:
    <<: *replica
    volumes: ["replica-1:/var/lib/metastore"]
  replica-2:
    <<: *replica
    volumes: ["replica-2:/var/lib/metastore"]
  replica-3:
    <<: *replica
    volumes: ["replica-3:/var/lib/metastore"]

  dispatcher-1:
    <<: *member
    command: [dispatcher]
    ports: ["127.0.0.1:${METASTORE_PORT:-8081}:8081"]
    healthcheck:
      <<: *health
      test: [CMD, curl, --fail, --silent, --insecure, "https://localhost:8081/readyz"]
    volumes: ["dispatcher-1:/var/lib/metastore"]

  node-1:
    <<: *node
    volumes: ["node-1:/var/lib/metastore"]
  node-2:
    <<: *node
    volumes: ["node-2:/var/lib/metastore"]

  # The administrator's metactl, for `docker compose run`.
  metactl:
    <<: *container
    profiles: [tools]
    entrypoint: [metactl]
    tmpfs: ["/tmp:mode=1777"]
    environment:
      METACTL_CONTEXT: /etc/metastore/admin/context.toml
    volumes: ["admin:/etc/metastore/admin:ro"]

volumes:
  # The CA's key. No server mounts it.
  cluster:
  admin:
  replica-1:
  replica-2:
  replica-3:
  dispatcher-1:
  node-1:
  node-2:
