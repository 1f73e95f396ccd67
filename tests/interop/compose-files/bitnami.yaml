# Bitnami's image has no command.
services:
  minio:
    image: bitnami/minio:2024
    environment:
      - MINIO_ROOT_USER=the-root
      - MINIO_ROOT_PASSWORD=the-root-password
      - MINIO_DEFAULT_BUCKETS=uploads,assets:public
    volumes: [data:/bitnami/minio/data]
    healthcheck:
      test: timeout 5s bash -c ':> /dev/tcp/127.0.0.1/9000' || exit 1
volumes: {data: }
