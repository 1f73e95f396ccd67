# Three identical nodes with two drives each, erasure code 4+2: the cluster tolerates the loss of any one.
#
#   docker build -f deploy/Containerfile -t storectl .
#   (umask 077; echo "STORECTL_CLUSTER_SECRET=$(openssl rand -hex 32)" > deploy/.env)
#   docker compose -f deploy/compose.yaml up --detach --wait
#   docker compose -f deploy/compose.yaml exec node1 storectl cluster status
#   docker compose -f deploy/compose.yaml exec node1 cat /state/root-credentials.json
#
# The nodes serve S3 at http://127.0.0.1:9000, 9010 and 9020. Each sends a browser to port 9001, which is the console of
# node 1. This file is for experiments on one machine. For three machines, run one of these nodes on each, with its
# disks as volumes. See docs/how-to/install.md.

x-node: &node
  image: storectl
  command: node start --drives /drives/{1...2} --erasure 4+2 --peer-listen :4000 --seed node{1...3}:4000
  user: "10001:10001"
  restart: unless-stopped
  stop_grace_period: 60s
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-settings: &settings
  STORECTL_CLUSTER_SECRET: ${STORECTL_CLUSTER_SECRET:?make one with openssl rand -hex 32}
  STORECTL_NODE_EXTENSIONS: minio  # for `mc admin`

services:
  node1:
    <<: *node
    hostname: node1
    environment: {<<: *settings, STORECTL_NODE_PEER_ADDRESS: "node1:4000"}
    ports: ["127.0.0.1:9000:9000", "127.0.0.1:9001:9001"]
    volumes: ["state1:/state", "drive1a:/drives/1", "drive1b:/drives/2"]
  node2:
    <<: *node
    hostname: node2
    environment: {<<: *settings, STORECTL_NODE_PEER_ADDRESS: "node2:4000"}
    ports: ["127.0.0.1:9010:9000"]
    volumes: ["state2:/state", "drive2a:/drives/1", "drive2b:/drives/2"]
  node3:
    <<: *node
    hostname: node3
    environment: {<<: *settings, STORECTL_NODE_PEER_ADDRESS: "node3:4000"}
    ports: ["127.0.0.1:9020:9000"]
    volumes: ["state3:/state", "drive3a:/drives/1", "drive3b:/drives/2"]

volumes: {state1: , drive1a: , drive1b: , state2: , drive2a: , drive2b: , state3: , drive3a: , drive3b: }
