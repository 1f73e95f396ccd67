# Four volumes, secrets in files, and the entry point that MinIO's Helm chart names.
services:
  minio:
    image: quay.io/minio/minio
    entrypoint: [/bin/sh, -ce, "/usr/bin/docker-entrypoint.sh minio server /data{1...4} -S /etc/minio/certs/ --address :9000 --console-address :9001"]
    environment:
      MINIO_ROOT_USER: the-root
      MINIO_ROOT_PASSWORD_FILE: /run/secrets/password
      MINIO_PROMETHEUS_AUTH_TYPE: public
    secrets: [password]
    volumes: [data1:/data1, data2:/data2, data3:/data3, data4:/data4]
    healthcheck:
      test: [CMD-SHELL, "wget -q --spider http://localhost:9000/minio/health/ready"]
  job:
    image: minio/mc
    depends_on:
      minio: {condition: service_healthy}
    environment:
      MC_HOST_store: http://the-root:the-root-password@minio:9000
    command: mb --ignore-existing store/uploads
secrets:
  password: {file: ./password}
volumes: {data1: , data2: , data3: , data4: }
