# Values that use every part of the chart.
erasure: 4+2
secrets: {tls: storectl-tls}
declaration: |
  users:
    app:
      policies: [readwrite]
      keys:
        app-key:
          secret: {env: APP_SECRET}
  buckets:
    photos:
envFrom:
  - secretRef: {name: app}
settings:
  node.workers: 2
  s3.max_connections: 2000000
  s3.domains: [s3.example.com, s3.example.org]
ingress:
  className: nginx
  s3Hosts: [s3.example.com, "*.s3.example.com"]
  adminHosts: [console.example.com]
  tlsSecret: public-tls
metrics:
  serviceMonitor: {enabled: true, tokenSecret: storectl-metrics, tlsConfig: {serverName: s3.example.com}}
enabled: true
networkPolicy: {enabled: true}
fullnameOverride: objects
podLabels: {team: storage}
serviceAccount: {name: store, annotations: {example.com/role: store}}
service: {type: NodePort, nodePort: 32000}
extraArgs: [--machine=rack-of-$(POD_NAME)]
extraEnv: [{name: SSL_CERT_FILE, value: /authority/tls.crt}]
extraVolumes: [{name: authority, secret: {secretName: storectl-tls}}]
extraVolumeMounts: [{name: authority, mountPath: /authority}]
containerSecurityContext: {readOnlyRootFilesystem: false}
topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule}
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: database}}}
initContainers:
  - name: first
    image: localhost/storectl:dev
    command: [touch, /tmp/initialized]
    volumeMounts: [{name: tmp, mountPath: /tmp}]
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
extraContainers:
  - name: sidecar
    image: localhost/pause:1
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
