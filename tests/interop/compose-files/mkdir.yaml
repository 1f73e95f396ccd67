# A shell replaces the entry point, and makes the bucket by making its directory.
services:
  minio:
    image: docker.io/minio/minio
    entrypoint: sh
    command: -c 'mkdir -p /data/uploads && minio server --address ":9000" --console-address ":9001" /data'
    environment:
      MINIO_ROOT_USER: the-root
      MINIO_ROOT_PASSWORD: the-root-password
    volumes: [data:/data]
    healthcheck:
      test: mc alias set mine http://localhost:9000 $$MINIO_ROOT_USER $$MINIO_ROOT_PASSWORD && mc ready mine
volumes: {data: }
