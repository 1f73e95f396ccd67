# Six nodes with one drive each, erasure code 4+2: the cluster tolerates the loss of any two.
#
#   docker build -f deploy/Containerfile -t storectl .
#   docker compose -f deploy/compose.yaml up --detach
#   docker compose -f deploy/compose.yaml exec node1 storectl cluster status
#   docker compose -f deploy/compose.yaml exec node1 cat /state/root-credentials.json
#
# Each node serves S3 on its own port, from http://127.0.0.1:9001 to 9006. This file is for experiments on one machine.
# For six machines, run one of these nodes on each, with its drives as volumes. See docs/how-to/form-a-cluster.md.
#
# Tested with podman-compose and podman 4.3, using an image with the host's Python: the six nodes formed a cluster, kept
# serving while two were stopped, and found those two again at new addresses. It has not been tested with Docker.

x-node: &node
  image: storectl
  restart: unless-stopped
  environment: {STORECTL_NODE_PEER_LISTEN: ":4000"}
  stop_grace_period: 60s
  ulimits: {nofile: 1048576}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: [CMD, python3, -c, "import urllib.request as r; r.urlopen('http://127.0.0.1:9000/-/ready')"]
    interval: 10s
    start_period: 60s

x-joining: &joining
  <<: *node
  depends_on: {token: {condition: service_completed_successfully}}

services:
  node1:
    <<: *node
    command: node start --drives /drives/1 --peer-address node1:4000 --bootstrap 6 --erasure 4+2
    ports: ["127.0.0.1:9001:9000"]
    volumes: ["state1:/state", "drive1:/drives"]

  # Creates a join token on the first node, once, for the other nodes to use.
  token:
    image: storectl
    depends_on: {node1: {condition: service_started}}
    entrypoint:
      - sh
      - -c
      - umask 077; until [ -s /token/token ]; do
        storectl node token --uses 5 >/token/new && mv /token/new /token/token || sleep 1; done
    volumes: ["state1:/state", "token:/token"]

  node2:
    <<: *joining
    command: node start --drives /drives/1 --peer-address node2:4000 --seed node1:4000 --token-file /token/token
    ports: ["127.0.0.1:9002:9000"]
    volumes: ["state2:/state", "drive2:/drives", "token:/token:ro"]
  node3:
    <<: *joining
    command: node start --drives /drives/1 --peer-address node3:4000 --seed node1:4000 --token-file /token/token
    ports: ["127.0.0.1:9003:9000"]
    volumes: ["state3:/state", "drive3:/drives", "token:/token:ro"]
  node4:
    <<: *joining
    command: node start --drives /drives/1 --peer-address node4:4000 --seed node1:4000 --token-file /token/token
    ports: ["127.0.0.1:9004:9000"]
    volumes: ["state4:/state", "drive4:/drives", "token:/token:ro"]
  node5:
    <<: *joining
    command: node start --drives /drives/1 --peer-address node5:4000 --seed node1:4000 --token-file /token/token
    ports: ["127.0.0.1:9005:9000"]
    volumes: ["state5:/state", "drive5:/drives", "token:/token:ro"]
  node6:
    <<: *joining
    command: node start --drives /drives/1 --peer-address node6:4000 --seed node1:4000 --token-file /token/token
    ports: ["127.0.0.1:9006:9000"]
    volumes: ["state6:/state", "drive6:/drives", "token:/token:ro"]

volumes: {token: , state1: , state2: , state3: , state4: , state5: , state6: ,
          drive1: , drive2: , drive3: , drive4: , drive5: , drive6: }
