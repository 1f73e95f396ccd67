# A start script runs mc beside the server, on a read-only root. Without an alias, `mc mb` makes a directory.
services:
  minio:
    image: minio/minio
    read_only: true
    environment:
      MINIO_ROOT_USER: the-root
      MINIO_ROOT_PASSWORD: the-root-password
    entrypoint:
      - sh
      - -ec
      - |
        (mc config host add own http://localhost:9000 the-root the-root-password
         mc mb -p own/site
         mc anonymous set download own/site
         cd /data
         mc mb -p uploads) &
        exec minio server /data
    volumes: [data:/data]
    healthcheck:
      test: [CMD, mc, ls, local/uploads]
volumes: {data: }
