# A user of its own, no capabilities, and a read-only root.
services:
  minio:
    image: minio/minio
    user: "1000:1000"
    read_only: true
    cap_drop: [ALL]
    command: [server, --console-address, ":9001"]
    environment:
      MINIO_VOLUMES: /data
      MINIO_ROOT_USER: the-root
      MINIO_ROOT_PASSWORD: the-root-password
      MINIO_DEFAULT_BUCKETS: uploads
    volumes: [data:/data]
volumes: {data: }
