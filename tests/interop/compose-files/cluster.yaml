# MinIO's form for a cluster, to which the cluster secret has been added.
x-node: &node
  image: quay.io/minio/minio
  command: server --console-address ":9001" http://minio{1...3}/data{1...2}
  environment:
    MINIO_ROOT_USER: the-root
    MINIO_ROOT_PASSWORD: the-root-password
    MINIO_DEFAULT_BUCKETS: uploads
    STORECTL_CLUSTER_SECRET: 0123456789abcdef0123456789abcdef
  healthcheck:
    test: [CMD, mc, ready, local]
services:
  minio: {<<: *node, hostname: minio1, volumes: [data1-1:/data1, data1-2:/data2]}
  minio2: {<<: *node, hostname: minio2, volumes: [data2-1:/data1, data2-2:/data2]}
  minio3: {<<: *node, hostname: minio3, volumes: [data3-1:/data1, data3-2:/data2]}
volumes: {data1-1: , data1-2: , data2-1: , data2-2: , data3-1: , data3-2: }
