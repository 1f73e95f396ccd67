# An init job as deployments of MinIO have one. It runs at every start, against MinIO and against storectl alike.
set -e
mc alias set store "$S3_URL" "$MINIO_ROOT_USER" "$MINIO_ROOT_PASSWORD"
mc ready store
mc admin info store
mc mb --ignore-existing store/site store/data
mc mb --ignore-existing --with-lock store/archive
mc anonymous set download store/site
mc version enable store/data
mc ilm rule ls store/data || mc ilm rule add store/data --noncurrent-expire-days 30
mc quota set store/data --size 1GiB

cat >app.json <<'END'
{"Version": "2012-10-17", "Statement": [
  {"Effect": "Allow", "Action": ["s3:*"], "Resource": ["arn:aws:s3:::data/*", "arn:aws:s3:::archive/*"]},
  {"Effect": "Deny", "Action": ["s3:DeleteObject"], "Resource": ["arn:aws:s3:::data/*"]}]}
END
cat >editor.json <<'END'
{"Version": "2012-10-17", "Statement": [
  {"Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject", "s3:DeleteObject"], "Resource": ["arn:aws:s3:::data/*"]}]}
END
mc admin policy create store app app.json
mc admin policy create store editor editor.json
mc admin user add store app app-secret
mc admin policy attach store app --user app
mc admin user add store ann ann-secret
mc admin group add store editors ann
mc admin policy attach store editor --group editors
mc admin user add store former former-secret
mc admin policy attach store readwrite --user former 2>/dev/null || true
mc admin user disable store former
mc admin user svcacct info store backup ||
  mc admin user svcacct add store app --access-key backup --secret-key backup-secret --policy editor.json
mc admin user svcacct info store tool || mc admin accesskey create store --access-key tool --secret-key tool-secret
mc admin user svcacct info store paused ||
  mc admin accesskey create store ann --access-key paused --secret-key paused-secret --expiry-duration 2400h
mc admin accesskey disable store paused
