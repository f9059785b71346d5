# The nightly check of the shop's archive. The job fails unless the archive is undamaged, is recent, and agrees with
# the cluster, so alert on failed jobs. Its image is that of deploy/Dockerfile. Set that, and the URL of the bucket.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: shop-check
spec:
  schedule: "17 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      # A check that hangs must fail before the next one is due.
      activeDeadlineSeconds: 72000
      template:
        metadata:
          # With the label of the shop's pods, this one would be listed among the seeds.
          labels: {app: shop-check}
        spec:
          restartPolicy: Never
          enableServiceLinks: false
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            fsGroup: 65532
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: check
              image: your-registry/kvstore:1
              args: [check, "s3://your-bucket/shop?region=eu-west-1", --max-age=1h, --compare, "--addr=shop-nodes:7470"]
              env:
                - {name: KVSTORE_ARCHIVE_KEY_FILE, value: /etc/shop/archive-key}
                - {name: KVSTORE_ADMIN_TOKEN_FILE, value: /etc/shop/admin-token}
                - {name: AWS_SHARED_CREDENTIALS_FILE, value: /etc/shop/aws}
              resources:
                requests: {cpu: 250m, memory: 1Gi}
                limits: {memory: 1Gi}
              securityContext:
                readOnlyRootFilesystem: true
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
              volumeMounts:
                - {name: secrets, mountPath: /etc/shop, readOnly: true}
          volumes:
            - name: secrets
              secret:
                secretName: shop
                defaultMode: 0440
                # The check needs no cluster key.
                items:
                  - {key: archive-key, path: archive-key}
                  - {key: admin-token, path: admin-token}
                  - {key: aws, path: aws}
