# docs/how-to/kubernetes.md explains these values. values.schema.json refuses all others.

image:
  # Build deploy/Containerfile, and push it to your registry.
  repository: storectl
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The number of nodes. It can be raised at any time. Before you lower it, retire and remove the last nodes.
replicas: 3

# The erasure code of a new cluster, such as 4+2. If empty, it depends on the numbers of nodes and drives.
# `storectl layout code` changes it later.
erasure: ""

# The volumes of each node. Kubernetes does not allow these values to change after the installation.
drives:
  count: 2
  size: 100Gi
  storageClass: ""
state:
  size: 1Gi
  storageClass: ""

# Existing Secrets. Both may be the same one.
secrets:
  # It has the key cluster-secret, with at least 32 random characters.
  cluster: storectl
  # It has the keys root-access-key and root-secret-key.
  root: storectl
  # A Secret of the type kubernetes.io/tls. It turns HTTPS on for S3 and for the admin listener.
  tls: ""

# The text of a file for `storectl apply`, as in --set-file declaration=store.yaml. Each node applies it at its start.
declaration: ""

# Settings by the names in docs/reference/settings.md, such as s3.region: eu-central-1.
settings: {}

# Further sources of environment variables, such as a Secret for the {env: NAME} entries of the declaration.
envFrom: []

stop:
  # How long a pod waits for the moment at which it can stop without failing a request. After that, it stops anyway.
  waitSeconds: 300
  # How long it then continues to serve, so that proxies can take it out of their lists.
  drainSeconds: 5

# How long a new pod must have been ready before an update stops the next one.
minReadySeconds: 10

service:
  type: ClusterIP
  port: 9000
  annotations: {}

ingress:
  className: ""
  annotations: {}
  # The host names for S3 and for the console. The Ingress exists if either is set.
  s3Hosts: []
  adminHosts: []
  # The Secret with the certificate that the ingress controller presents.
  tlsSecret: ""

metrics:
  # Whether everybody who reaches the admin listener may read /metrics.
  public: false
  serviceMonitor:
    # It needs the Prometheus Operator, and either metrics.public or tokenSecret.
    enabled: false
    # A Secret whose key `token` holds a token that allows admin:GetMetrics.
    tokenSecret: ""
    interval: 15s
    labels: {}
    # The operator's tlsConfig, which is used if secrets.tls is set.
    tlsConfig: {}

antiAffinity:
  # The erasure code assumes that nodes fail independently. Set this to false only for experiments.
  required: true
  topologyKey: kubernetes.io/hostname

resources:
  requests: {cpu: "1", memory: 1Gi}
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  # Otherwise the kubelet would change the group of every shard file at each start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

clusterDomain: cluster.local
