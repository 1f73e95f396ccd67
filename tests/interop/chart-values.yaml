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
  node.workers: 1
  s3.max_connections: 2000000
  s3.domains: [s3.example.com, s3.example.org]
ingress:
  className: nginx
  s3Hosts: [s3.example.com, "*.s3.example.com"]
  adminHosts: [console.example.com]
  tlsSecret: public-tls
metrics:
  serviceMonitor: {enabled: true, tokenSecret: storectl-metrics, tlsConfig: {serverName: s3.example.com}}
